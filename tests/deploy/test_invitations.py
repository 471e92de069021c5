"""A member joins a running community with one command, after one approval by the operator."""

import json
import re
import shlex
import shutil
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest

from tests.support.community import Community, veilgrid
from veilgrid.deploy.daily.messages import Request
from veilgrid.deploy.daily.store import membership_changes
from veilgrid.deploy.daily.transport import call_with_invitation, serve_requests
from veilgrid.deploy.enrolment import make_request
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.members.invitations import decode_invitation, encode_invitation
from veilgrid.deploy.members.leave import undone_leave_warnings
from veilgrid.deploy.members.membership import invite_members
from veilgrid.deploy.node.health import ProcessStatus, StatusRegistry
from veilgrid.deploy.node.main import DailyRunner, RunOptions
from veilgrid.deploy.preflight import check_files
from veilgrid.errors import InputError, Unreachable
from veilgrid.runtime.audit_log import fresh_signer
from veilgrid.scenario.folders import open_scenario


@pytest.fixture(scope="module")
def founded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return Community(tmp_path_factory.mktemp("founded")).home


@pytest.fixture
def community(founded: Path, tmp_path: Path) -> Iterator[Community]:
    community = Community(shutil.copytree(founded, tmp_path / "copy"), is_new=False)
    with serve_requests(community.settings("operator"), community.service.respond):
        yield community


def invite(community: Community, bus: str, name: str) -> str:
    output = veilgrid("member", "invite", community.dso, bus, "--name", name, "--json")
    return json.loads(output.splitlines()[-1])["invitations"][name]  # A warning may precede it.


def members(community: Community) -> set[str]:
    return {entry.node for entry in community.settings("operator").deployment.process}


def test_the_printed_commands_make_members_who_are_in_the_next_plan(
    community: Community, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(community.home)
    commands = veilgrid("member", "invite", "dso", "home-2", "home-3").splitlines()[1:]
    for command in [*commands, commands[0]]:  # A repeated command changes nothing.
        veilgrid(*shlex.split(command.removesuffix(" --up"))[1:], "--mqtt", "127.0.0.1")
    joined = ("home-2-site", "home-3-site")
    settings = [community.settings(node) for node in joined]
    assert [check_files(process, time.time()) for process in settings] == [[], []]
    Path("password").write_text("sesame\n")
    login = ("--mqtt", "127.0.0.1", "--mqtt-user", "zoë", "--mqtt-password-file", "password")
    for _ in range(2):  # A login is added to a broker that had none.
        veilgrid(*shlex.split(commands[0].removesuffix(" --up"))[1:], *login)
    Path("password").unlink()
    broker = community.settings(joined[0]).broker
    assert (broker.address, broker.user, broker.password) == ("127.0.0.1:1883", "zoë", "sesame")
    assert Path("home-2/keys/home-2-site.mqtt-password").stat().st_mode & 0o077 == 0
    assert settings[0].file.status != settings[1].file.status
    assert not list(community.dso.glob("keys/home-*"))
    assert json.loads(veilgrid("key", "show", "dso", "--json"))["sound"]
    turn = PlanningRun(1.0, "2026-10-26")
    bulletin = community.open(turn, ("site-1", "anna-site", "ben-site", *joined))
    assert bulletin.excluded == {}
    assert len(community.known("home-3-site", turn, bulletin).sites) == 1
    veilgrid("key", "rotate", "dso")
    veilgrid("join", "home-2", "dso/bundles/home-2.bundle")


def test_the_manuals_commands_add_devices_and_keep_what_the_member_wrote(
    founded: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    own = shutil.copytree(founded / "anna", tmp_path / "home-2") / "sites" / "anna-site"
    table = own / "devices.csv"
    table.write_text(f"# my note\n{table.read_text()}")
    before = open_scenario(own).devices
    page = (Path(__file__).parents[2] / "docs" / "member.md").read_text()
    for command in re.findall(
        r"^    veilgrid (member add-device .*)$",
        page.partition("### More devices")[2],
        re.MULTILINE,
    ):
        veilgrid(*shlex.split(command))
    *old, battery, car = open_scenario(own).devices
    assert [device.name for device in old] == [device.name for device in before]
    assert (old[1].energy_max_mwh, battery.energy_max_mwh) == (before[1].energy_max_mwh, 0.008)
    assert (car.bus, car.energy_required_mwh, car.window_start) == ("home-1", 0.014, 17)
    written = table.read_text()
    assert written.startswith("# my note\n")
    for arguments in (
        ("car", "generator", "p_max_kw=1"),
        ("new", "battery", "charge_max_kw=1"),
        ("new", "generator", "p_max_kw=much"),
        ("new", "generator", "p_max_kw=1", "p_mni_kw=1"),
        ("new", "generator", "p_max_kw=1", "bus=home-6"),
    ):
        with pytest.raises(InputError):
            veilgrid("member", "add-device", "home-2", *arguments)
    assert table.read_text() == written


def test_an_invitation_admits_one_member_once(community: Community) -> None:
    home = community.home
    replaced, token = invite(community, "home-2", "cleo"), invite(community, "home-2", "cleo")
    rival = invite(community, "home-2", "dora")
    with pytest.raises(InputError, match="unknown or has been replaced"):
        veilgrid("join", home / "cleo", "--invitation", replaced)
    veilgrid("join", home / "cleo", "--invitation", token)
    with pytest.raises(InputError, match="has been used"):
        veilgrid("join", home / "thief", "--invitation", token)
    with pytest.raises(InputError, match="home-2: is not vacant"):
        veilgrid("join", home / "dora", "--invitation", rival)
    veilgrid("member", "remove", community.dso, "cleo-site")
    with pytest.raises(InputError, match="has been used"):
        veilgrid("join", home / "cleo", "--invitation", token)
    veilgrid("join", home / "cleo", "--invitation", invite(community, "home-2", "cleo"))
    assert {"cleo-site", "dora-site"} & members(community) == {"cleo-site"}


def test_an_invitation_permits_nothing_beyond_its_terms(community: Community) -> None:
    home, before = community.home, members(community)
    invitation = decode_invitation(invite(community, "home-2", "cleo"))
    for organisation, roles, buses in (
        ("cleo", (), ["home-2", "home-3"]),
        ("cleo", ("party",), ["home-2"]),
        ("anna", (), ["home-2"]),
    ):
        path = make_request(home / "greedy", organisation, roles, buses, "127.0.0.1", 5000)
        request = Request(kind="join", application=path.read_bytes())
        assert call_with_invitation(invitation, request).error
    response = call_with_invitation(invitation, Request(kind="day", run_id="2026-10-26"))
    assert (bool(response.error), response.inputs, response.bundle) == (True, None, b"")
    (expired,) = invite_members(community.dso, {"late": ("home-3",)}, time.time() - 1)
    with pytest.raises(InputError, match="has expired"):
        veilgrid("join", home / "late", "--invitation", encode_invitation(expired))
    with pytest.raises(InputError, match=r"(?s)home-1: is not vacant.*cannot be the name"):
        veilgrid("member", "invite", community.dso, "home-1", "../x")
    assert members(community) == before


def test_a_member_installs_nothing_from_another_operator(community: Community) -> None:
    token = invite(community, "home-2", "cleo")
    other_key = fresh_signer().verify_key
    foreign = msgspec.structs.replace(decode_invitation(token), operator_key=other_key)
    folder = community.home / "cleo"
    with pytest.raises(Unreachable, match="signature"):
        veilgrid("join", folder, "--invitation", encode_invitation(foreign))
    assert not (folder / "deployment.toml").exists()
    veilgrid("join", folder, "--invitation", token)  # The first response counts as lost.
    with pytest.raises(InputError, match="takes part in a deployment already"):
        veilgrid("join", folder, "--invitation", encode_invitation(foreign))
    for length in range(0, len(token), 7):
        with pytest.raises(InputError, match="is incomplete"):
            decode_invitation(token[:length])


def test_only_vacant_customer_connections_can_be_invited(community: Community) -> None:
    with pytest.raises(InputError) as caught:
        veilgrid("member", "invite", community.dso, "home-9", "station", "home-1")
    unknown, junction, taken = caught.value.findings
    assert unknown.problem == "does not exist in the network"
    assert junction.problem == "is a junction bus, not a customer's connection"
    assert taken.problem == "is not vacant: it belongs to anna-site"
    assert unknown.advice == "vacant buses: home-2, home-3, home-4, home-5"


def test_the_operators_first_commands_work_as_the_manual_has_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for number, name in enumerate(("coop", "third", "fourth"), 1):
        veilgrid("join", name, "--role", "party", "--base-port", 47_000 + 100 * number)
        shutil.copy(f"{name}/{name}.request", tmp_path)
    page = (Path(__file__).parents[2] / "docs" / "operator.md").read_text()
    *commands, last = re.findall(r"^    veilgrid (.*)$", page.split("\n## ")[1], re.MULTILINE)
    output = "".join(veilgrid(*shlex.split(command)) for command in commands)
    assert (len(commands), last, output.count("--invitation")) == (3, "up dso", 3)
    assert "need --surcharge, net of VAT" in output
    assert "new certificates for coop-party, " in veilgrid("key", "rotate", "dso")
    printed_keys = re.findall("[0-9a-f]{32}", veilgrid("join", "third", "dso/bundles/third.bundle"))
    assert json.loads(veilgrid("key", "show", "third", "--json"))["sound"]
    assert len(printed_keys) == 4
    assert set(printed_keys) < set(veilgrid("key", "show", "third").split())


def run_once(community: Community, node: str, planning_run: PlanningRun) -> ProcessStatus:
    """Return the status of a process after a run in which it has no part."""
    status_registry = StatusRegistry(node, "site")
    options = RunOptions(wait_s=120, linger_s=0, keeps_serving=False, out=None)
    DailyRunner(lambda: community.settings(node), options, status_registry, 1)._plan(planning_run)
    return status_registry.status


def test_new_and_former_members_are_healthy(
    community: Community, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    today = PlanningRun(1.0, "2026-10-26")
    community.open(today, ("site-1", "anna-site", "ben-site"))
    veilgrid("join", community.home / "cleo", "--invitation", invite(community, "home-2", "cleo"))
    status = run_once(community, "cleo-site", today)
    assert (status.is_healthy, status.left_out, status.days_failed) == (True, {}, 0)
    assert "it joined after gate closure" in status.warnings[0]
    assert "has left" not in caplog.text

    veilgrid("member", "leave", community.home / "cleo")
    tomorrow = PlanningRun(time.time() + 1, "2026-10-27")
    status = run_once(community, "cleo-site", tomorrow)
    assert status.is_healthy
    assert "cleo-site is no longer a member" in status.warnings[0]
    with pytest.raises(InputError, match="has already left"):
        veilgrid("member", "leave", community.home / "cleo")

    # Only a run that closes after the leave may not list the member, until it joins again.
    cleo = community.settings("cleo-site")
    assert not undone_leave_warnings(cleo, today)
    assert "repeat `veilgrid member leave`" in undone_leave_warnings(cleo, tomorrow)[0]
    veilgrid("join", community.home / "cleo", "--invitation", invite(community, "home-2", "cleo"))
    assert not undone_leave_warnings(cleo, tomorrow)
    assert "cleo-site is no longer" in veilgrid("member", "remove", community.dso, "cleo")


def test_a_new_community_begins_with_the_day_whose_gate_closed_last(community: Community) -> None:
    """It starts after a re-plan of the 26th that follows the gate closure of the 27th."""
    closure_s = datetime(2026, 10, 26, 14, tzinfo=UTC).timestamp()
    replan = PlanningRun(closure_s, "2026-10-26", "14:00")
    sites = ("site-1", "anna-site", "ben-site")
    assert community.open(replan, sites).inputs.run_id == "2026-10-27"
    assert community.open(replan, sites).inputs.run_id == "2026-10-27", "also after a restart"

    # Later re-plans take place, and a change of members is reported once.
    veilgrid("member", "remove", community.dso, "ben")
    for hour, notices in ((15, ["ben-site has left"]), (16, [])):
        replan = PlanningRun(closure_s + 3600 * (hour - 14), "2026-10-26", f"{hour}:00")
        inputs = community.open(replan, sites[:2]).inputs
        assert inputs.run_id == replan.run_id
        assert membership_changes(community.settings("anna-site"), replan, inputs) == (notices, [])
    tomorrow = PlanningRun(0.0, "2026-10-28")
    assert membership_changes(community.settings("anna-site"), tomorrow, inputs) == ([], [])


def test_the_next_tenant_of_a_bus_gets_an_account_of_its_own(community: Community) -> None:
    token = invite(community, "home-2", "home-2")
    veilgrid("join", community.home / "home-2", "--invitation", token)
    veilgrid("member", "remove", community.dso, "home-2-site")
    assert "join home-2.2 " in veilgrid("member", "invite", community.dso, "home-2")
    output = veilgrid("member", "invite", community.dso, "home-2", "--name", "home-2")
    assert "its account continues" in output
