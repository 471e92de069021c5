"""Daily inputs, absent members, changes of membership and renewals, over the real service."""

import dataclasses
import hashlib
import json
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest

from tests.support.community import Community, veilgrid
from veilgrid.cli.deploy.member import member as member_commands
from veilgrid.deploy.daily import member, operator, transport
from veilgrid.deploy.daily.messages import (
    DailyInputs,
    Request,
    Response,
    sign_message,
    verify_message,
)
from veilgrid.deploy.daily.public_parameters import declared_shape, make_declaration
from veilgrid.deploy.daily.store import (
    REUSE_WARNING,
    announced_deployment,
    load_record,
    membership_changes,
    save_record,
    settings_for_run,
)
from veilgrid.deploy.daily.transport import serve_requests
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.maintenance import renew_certificate
from veilgrid.deploy.next_day import set_toml_keys
from veilgrid.deploy.node.role import session_name
from veilgrid.deploy.preflight import check_files
from veilgrid.deploy.state import MemoryDisk
from veilgrid.errors import InputError, SetupError
from veilgrid.grid.lindistflow import linear_flows
from veilgrid.pki import Authority, validity_of
from veilgrid.runtime.audit_log import fresh_signer
from veilgrid.scenario.folders import open_scenario

SITES = ("site-1", "anna-site", "ben-site")
LONG, NEXT = PlanningRun(0.0, "2026-10-25"), PlanningRun(1.0, "2026-10-26")


@pytest.fixture
def community(tmp_path: Path) -> Iterator[Community]:
    founded = Community(tmp_path)
    with serve_requests(founded.settings("operator"), founded.service.respond):
        yield founded


def publish(community: Community, start: str, prices: list[float]) -> None:
    first = datetime.fromisoformat(start).timestamp()
    document = {"unix_seconds": [first + 3600 * k for k in range(len(prices))], "price": prices}
    (community.home / f"prices-{start[:10]}.json").write_text(json.dumps(document))


def test_prices_reach_everybody_on_a_day_of_25_hours_and_are_estimated_the_day_after(
    community: Community,
) -> None:
    """Negative prices give every site meter variables, so the public parameters must change."""
    prices = [-20.0, *np.arange(201.0, 225.0).tolist()]
    publish(community, "2026-10-25T00:00+02:00", prices)
    bulletin = community.open(LONG, SITES)
    assert (bulletin.inputs.warnings, bulletin.excluded) == ((), {})
    sessions = set()
    for node in ("operator", "party-2", *SITES):
        known = community.known(node, LONG, bulletin)
        assert known.public.public_parameters.buy / known.parameter_file.base_mva == pytest.approx(
            prices
        )
        sessions.add(
            session_name(settings_for_run(community.settings(node), LONG, bulletin), "day")
        )
    assert len(sessions) == 1
    publish(community, "2026-10-26T00:00+01:00", [300.0, 301.0])
    inputs = community.open(NEXT, SITES).inputs
    assert inputs.buy == (300.0, 301.0, 202.0, *prices[4:])
    assert "22 of 24 buy prices of 2026-10-26 are estimated from 2026-10-25" in inputs.warnings[0]


def test_late_prices_are_waited_for(community: Community, monkeypatch: pytest.MonkeyPatch) -> None:
    collect = operator.InputCollector.collect

    def late(*arguments: object) -> object:
        inputs = collect(*arguments)  # type: ignore[arg-type]
        publish(community, "2026-10-26T00:00+01:00", [250.0] * 24)
        return inputs

    monkeypatch.setattr(operator.InputCollector, "collect", late)
    inputs = community.open(NEXT, SITES, retries=True).inputs
    assert (inputs.buy, inputs.warnings) == ((250.0,) * 24, ())


def test_absent_and_faulty_members_are_left_out_and_return_in_the_next_replan(
    community: Community,
) -> None:
    devices = community.home / "anna" / "sites" / "anna-site" / "devices.csv"
    valid = devices.read_text()
    devices.write_text("device,kind\nsecret-name,nonsense\n")
    bulletin = community.open(NEXT, ("site-1", "anna-site"))
    assert "files are invalid" in bulletin.excluded["anna-site"]
    assert "has not reported" in bulletin.excluded["ben-site"]
    assert b"secret-name" not in msgspec.msgpack.encode(bulletin)
    known = community.known("site-1", NEXT, bulletin)
    assert {known.buses[bus] for bus in known.public.flexible} == {"home-3", "home-4", "home-5"}
    reserve_kw = (
        1e3
        * known.parameter_file.base_mva
        * known.public.public_parameters.limits.correction.rating
    )
    branches = [known.buses.index(bus) for bus in ("home-1", "home-2")]
    assert reserve_kw[branches, 0] == pytest.approx([10, 5]), "both absent homes, and the far one"
    devices.write_text(valid)
    replan = PlanningRun(2.0, NEXT.day, "06:00")
    bulletin = community.open(replan, SITES)
    assert bulletin.excluded == {}
    (site,) = community.known("ben-site", replan, bulletin).sites.values()
    assert site.lower[:6] == pytest.approx(site.upper[:6]), "the past is fixed"


def test_members_join_leave_and_add_devices_without_other_members_doing_anything(
    community: Community,
) -> None:
    home = community.home
    veilgrid("join", home / "cleo", "--bus", "home-2")
    veilgrid("add", community.dso, home / "cleo" / "cleo.request", group=member_commands)
    veilgrid("join", home / "cleo", community.dso / "bundles" / "cleo.bundle")
    with pytest.raises(InputError, match="is not vacant"):
        veilgrid("add", community.dso, home / "cleo" / "cleo.request", group=member_commands)
    (home / "cleo" / "sites" / "cleo-site" / "devices.csv").write_text(
        "device,bus,kind,charge_max_kw,discharge_max_kw,energy_max_kwh\nnew,home-2,battery,3,3,5\n"
    )
    veilgrid("leave", home / "ben", group=member_commands)
    bulletin = community.open(NEXT, ("site-1", "anna-site", "cleo-site"))
    assert bulletin.excluded == {}
    changes = membership_changes(community.settings("anna-site"), NEXT, bulletin.inputs)
    assert changes == (["cleo-site has joined", "ben-site has left"], [])
    for node in ("site-1", "anna-site", "cleo-site"):
        known = community.known(node, NEXT, bulletin)
    flexible = {known.buses[bus] for bus in known.public.flexible}
    assert flexible == {"home-1", "home-2", "home-3", "home-4", "home-5"}
    assert (home / "ben" / "sites" / "ben-site" / "devices.csv").is_file()
    veilgrid("key", "rotate", community.dso)


def test_a_limit_narrows_the_feeder_in_its_intervals(community: Community) -> None:
    rate = {"start": "2026-10-26T18:00+01:00", "end": "2026-10-26T19:30+01:00", "value": 5}
    (community.dso / "limit.json").write_text(json.dumps([rate]))
    with (community.dso / "inputs.toml").open("a") as file:
        file.write('[limit]\nsource = "limit.json"\nunit = "kW"\n')
    known = community.known("party-1", NEXT, community.open(NEXT, SITES))
    limits, demand = known.public.public_parameters.limits, np.zeros((len(known.buses), 24))
    for power_kw, exceeded in ((4.95, []), (5.01, [18, 19]), (-5.01, [18, 19])):
        demand[known.buses.index("home-1")] = power_kw / 1e3 / known.parameter_file.base_mva
        excess = limits.excess(linear_flows(limits.tree, demand, 0.0 * demand))
        assert np.flatnonzero(excess.max(axis=0) > 0.0).tolist() == exceeded


def test_without_the_operator_the_last_inputs_are_used_with_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    community, later = Community(tmp_path), PlanningRun(2.0, "2026-10-27")
    with serve_requests(community.settings("operator"), community.service.respond):
        community.open(NEXT, SITES)
    monkeypatch.setattr(member, "_OPERATOR_TIMEOUTS", 0)
    party, site = (
        member.fetch_daily_inputs(community.settings(node), later, lambda *_: None)
        for node in ("party-1", "anna-site")
    )
    assert party == site
    assert "the operator is unreachable" in site.inputs.warnings[-1]
    assert site.is_reused
    assert community.known("anna-site", later, site).sites


def test_strangers_are_rejected_and_the_operator_cannot_replace_a_party(
    community: Community,
) -> None:
    keys = {
        entry.node: entry.verify_key for entry in community.settings("operator").deployment.process
    }
    forged = sign_message(Request(kind="leave"), "anna-site", fresh_signer())
    _, response = verify_message(community.service.respond(forged), Response, keys)
    assert "signature" in response.error
    bulletin = community.open(NEXT, SITES)
    directory = bulletin.inputs.membership_text.replace(keys["party-2"], "ab" * 32)
    inputs = msgspec.structs.replace(bulletin.inputs, membership_text=directory)
    with pytest.raises(SetupError, match="other parties"):
        community.known("anna-site", NEXT, msgspec.structs.replace(bulletin, inputs=inputs))
    directory = bulletin.inputs.membership_text.replace(keys["ben-site"], "ab" * 32)
    inputs = msgspec.structs.replace(bulletin.inputs, membership_text=directory)
    _, (warning,) = membership_changes(community.settings("anna-site"), NEXT, inputs)
    assert "a new signing key for ben-site" in warning


@pytest.mark.parametrize("node", ["party-2", "ben-site"])
def test_keys_hidden_in_a_toml_string_do_not_take_effect(community: Community, node: str) -> None:
    """Setting the key `run` removes a string delimiter, which would swap the two lists."""
    bulletin, settings = community.open(NEXT, SITES), community.settings("anna-site")
    real = ", ".join(
        f'{{ node = "{p.node}", role = "{p.role}", verify_key = "{p.verify_key}", '
        f"{f'port = {p.port}, ' if p.port else ''}buses = {json.dumps(p.buses)} }}"
        for p in settings.deployment.process
    )
    key = next(p.verify_key for p in settings.deployment.process if p.node == node)
    head = bulletin.inputs.membership_text.partition("[[process]]")[0]
    head = "".join(line for line in head.splitlines(True) if not line.startswith("run "))
    lines = ["currency = @", "run = @", f"process = [{real}]", "network_fee = @"]
    lines += [f"process = [{real.replace(key, 'ab' * 32)}]", "# @", ""]
    crafted = head + "\n".join(lines).replace("@", "'" * 3)
    inputs = msgspec.structs.replace(bulletin.inputs, membership_text=crafted)
    assert announced_deployment(settings, inputs).process == settings.deployment.process
    with pytest.raises(SetupError, match="other parties"):
        settings_for_run(settings, NEXT, msgspec.structs.replace(bulletin, inputs=inputs))

    keyless = bulletin.inputs.membership_text.replace(settings.me.verify_key, "")
    with pytest.raises(SetupError, match="malformed signing key for anna-site"):
        announced_deployment(settings, msgspec.structs.replace(inputs, membership_text=keyless))


def test_rejected_inputs_do_not_hide_a_changed_key(community: Community) -> None:
    bulletin, settings = community.open(NEXT, SITES), community.settings("anna-site")
    text = bulletin.inputs.membership_text.replace(
        community.settings("ben-site").me.verify_key, "a" * 64
    )
    rejected = msgspec.structs.replace(
        bulletin.inputs, membership_text=set_toml_keys(text, {"attested": "true"})
    )
    save_record(settings, LONG.run_id, msgspec.structs.replace(bulletin, inputs=rejected))
    inputs = msgspec.structs.replace(bulletin.inputs, membership_text=text)
    _, (warning,) = membership_changes(settings, NEXT, inputs)
    assert "new signing key for ben-site" in warning


def test_leaving_a_member_out_of_one_run_does_not_hide_a_changed_key(community: Community) -> None:
    daily_inputs, settings = community.open(NEXT, SITES), community.settings("anna-site")
    text = daily_inputs.inputs.membership_text
    without_ben = msgspec.structs.replace(
        daily_inputs.inputs, membership_text=text.replace("ben-site", "other-site")
    )
    save_record(settings, LONG.run_id, msgspec.structs.replace(daily_inputs, inputs=without_ben))
    text = text.replace(community.settings("ben-site").me.verify_key, "a" * 64)
    inputs = msgspec.structs.replace(daily_inputs.inputs, membership_text=text)
    notices, (warning,) = membership_changes(settings, NEXT, inputs)
    assert "ben-site has joined" in notices
    assert "a new signing key for ben-site" in warning


def test_the_operator_cannot_mark_delivered_inputs_as_reused(
    community: Community, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Billing does not compare the prices of a day that has this mark."""
    honest = community.open(NEXT, SITES)
    inputs = msgspec.structs.replace(
        honest.inputs, run_id=LONG.run_id, warnings=("the operator is unreachable", "another")
    )
    response = Response(daily_inputs=msgspec.structs.replace(honest, inputs=inputs, is_reused=True))
    monkeypatch.setattr(member, "call_operator", lambda *_: response)
    stored = member.fetch_daily_inputs(community.settings("anna-site"), LONG, lambda *_: None)
    assert not stored.is_reused
    assert load_record(community.settings("anna-site"), LONG.run_id, DailyInputs) == stored


def test_daily_inputs_of_earlier_releases_keep_their_mark_and_digest(community: Community) -> None:
    honest, disk = community.open(NEXT, SITES), MemoryDisk()
    settings = dataclasses.replace(community.settings("anna-site"), disk=disk)
    for warnings in ((), (REUSE_WARNING,)):
        inputs = msgspec.structs.replace(honest.inputs, warnings=warnings)
        content = msgspec.msgpack.encode({"inputs": inputs, "register": b"day", "left_out": {}})
        disk.files[f"bulletins/{NEXT.run_id}/bulletin.msgpack"] = content
        stored = load_record(settings, NEXT.run_id, DailyInputs)
        assert (stored.inputs, stored.is_reused) == (inputs, bool(warnings))
        assert stored.digest() == hashlib.sha256(content).hexdigest()


def test_a_declared_size_cannot_replace_a_checked_array() -> None:
    """Every party would have failed on such a shape."""
    (site,) = make_declaration(open_scenario("six-bus"), ["village"]).sites
    shape = declared_shape(msgspec.structs.replace(site, sizes=site.sizes | {"rows": 5}), 24)
    assert shape.rows.tolist() == site.arrays["rows"]


def test_a_request_that_trickles_in_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every single read succeeds here, so only a deadline for the whole message ends it."""
    clock = iter(range(0, 1000, 8))
    monkeypatch.setattr(transport, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    link = SimpleNamespace(recv=lambda _: b"\x01")
    with pytest.raises(TimeoutError, match="too slowly"):
        transport._receive(link, 1 << 30, 20.0)


@pytest.mark.parametrize(
    "change", [{"columns": [10**6]}, {"inject_p": [0, 0, 2]}, {"inject_p": [99, 0, 1]}, {"x": []}]
)
def test_an_inconsistent_declaration_is_rejected(change: dict[str, list[int]]) -> None:
    (site,) = make_declaration(open_scenario("six-bus"), ["village"]).sites
    assert declared_shape(site, 24).variable_count
    with pytest.raises(ValueError, match=r"declaration|exceeds"):
        declared_shape(msgspec.structs.replace(site, arrays=site.arrays | change), 24)


@pytest.mark.parametrize("node", ["anna-site", "party-1"])
def test_an_expired_certificate_is_renewed(community: Community, node: str) -> None:
    """The party's host has the CA key; the member has to ask the operator."""
    settings, now_s = community.settings(node), time.time()
    assert not renew_certificate(settings, now_s)
    path, key = settings.credentials.certificate, bytes.fromhex(settings.me.verify_key)
    authority = Authority.load(community.dso / "authority")
    path.write_bytes(
        authority.renew(path.read_bytes(), node, settings.me.role, verify_key=key, valid_days=-0.5)
    )
    with pytest.raises(SetupError, match="expired"):
        check_files(settings, now_s)
    assert renew_certificate(settings, now_s)
    assert check_files(settings, now_s) == []
    assert validity_of(path.read_bytes())[1] == pytest.approx(30)
    settings.credentials.client_context()
