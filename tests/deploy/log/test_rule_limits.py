"""Direct examples at the boundaries of the log's rules."""

import pytest
from msgspec.structs import replace

from tests.deploy.log.test_amendments import Street
from tests.deploy.log.test_rules import PARTIES, Log
from tests.support.log_world import BUSES, START_S, TODAY, TOMORROW, charter_change, join, street
from veilgrid.community.log.application import apply
from veilgrid.community.log.approvals import is_vouched_for
from veilgrid.community.log.log_settings import POWER_MAX_KW
from veilgrid.community.log.records import (
    ChangeCharter,
    Charter,
    Close,
    ConvertCharter,
    Entry,
    Found,
    Move,
    Propose,
    Rejection,
    Report,
    Submit,
    Topic,
)
from veilgrid.community.log.view import LogState, add_days


def rotation(log: Log, node: str = "operator", **rules) -> ChangeCharter:
    """Return a change that gives a process a new key."""
    change = charter_change(log.state, **rules)
    keys = (log.state.processes()[node].verify_key, join(f"new {node}").verify_key)
    settings = change.charter.settings.replace(*map(str.encode, keys))
    return replace(change, charter=replace(change.charter, settings=settings))


@pytest.mark.parametrize(
    ("fields", "rules", "start_day"),
    [
        ({}, {}, TOMORROW),
        ({"files": {"public/tariff.csv": b"buy\n0.9\n"}}, {}, add_days(TODAY, 14)),
        ({"values": b"other"}, {}, add_days(TODAY, 14)),
        ({"buses": (*BUSES, "emil")}, {}, add_days(TODAY, 14)),
        ({}, {"network_fee": "50"}, add_days(TODAY, 14)),
    ],
    ids=["nothing", "files", "values", "buses", "settings"],
)
def test_a_key_rotation_changes_nothing_else_without_notice(fields, rules, start_day) -> None:
    log = Log()
    change = rotation(log, **rules)
    log.approve(replace(change, charter=replace(change.charter, **fields)))
    assert log.state.charters[-1].start_day == start_day


@pytest.mark.parametrize(("version", "days"), [(1, 1), (2, 14), (3, 14)])
def test_settings_that_version_1_ignores_need_notice_from_version_2_on(version, days) -> None:
    log = Street(rules_version=version)
    change = rotation(log)
    settings = b'{"later":1,' + change.charter.settings[1:]
    log.approve(replace(change, charter=replace(change.charter, settings=settings)))
    assert log.state.charters[-1].start_day == add_days(TODAY, days)


def test_texts_must_be_plain_from_version_2_on() -> None:
    hidden = Propose(join("cara", name="Cara\x1b"))
    rejections = [Street(rules_version=n).execute("operator", hidden) for n in (1, 2, 3)]
    assert rejections == [None, Rejection.INVALID_TEXT, Rejection.INVALID_TEXT]


@pytest.mark.parametrize(
    ("fields", "rejection"),
    [({"values": b"values"}, None), ({"files": {"../x": b""}}, Rejection.INVALID_CHARTER)],
)
def test_a_founding_may_have_values_and_must_be_well_formed(fields, rejection) -> None:
    found = Found(replace(Charter.of(street(), BUSES, {}), **fields), ())
    empty = LogState(Log().state.founders)
    assert apply(empty, "operator", Entry(int(START_S), Propose(found)))[1] is rejection


@pytest.mark.parametrize(("excess", "rejection"), [(0, None), (1, Rejection.INVALID_CHARTER)])
def test_a_charter_has_a_limit_on_its_lines_commas_and_brackets(excess, rejection) -> None:
    log = Log()
    change = charter_change(log.state)
    settings = change.charter.settings
    brackets = b"[" * (500 + excess - settings.count(b"[") - settings.count(b"{"))
    for fields in (
        {"files": {"a": b"\n" * (199_999 + excess)}},
        {"files": {"a": b"," * (2_000_000 + excess)}},
        {"settings": b'{"x":"' + brackets + b'",' + settings[1:]},
    ):
        large = replace(change, charter=replace(change.charter, **fields))
        assert log.execute("party-1", Propose(large)) is rejection


def test_a_member_states_at_most_the_highest_power() -> None:
    log = Log()
    joins = [join("cara", power_kw=kw) for kw in (POWER_MAX_KW + 1.0, float(POWER_MAX_KW))]
    assert [log.execute("operator", Propose(each)) for each in joins] == [Rejection.MALFORMED, None]


def test_a_process_has_at_most_256_pending_proposals() -> None:
    log = Log()
    moves = [Propose(Move("party-2", f"host-{number}", 1)) for number in range(257)]
    assert [log.execute("party-1", move) for move in moves] == [None] * 256 + [Rejection.TOO_MANY]


@pytest.mark.parametrize(
    ("sender", "contribute"),
    [
        ("anna", lambda topic: Submit(topic, b"")),
        ("party-1", Close),
        ("party-1", lambda topic: Report(topic, b"")),
    ],
    ids=["submit", "close", "report"],
)
def test_a_sender_contributes_to_three_bills_of_a_day(sender, contribute) -> None:
    log = Log()
    rejections = [log.execute(sender, contribute(Topic("bill", TODAY, slot))) for slot in "abcd"]
    assert rejections == [None, None, None, Rejection.TOO_MANY]


def test_a_limit_and_its_decision_are_kept_for_three_days() -> None:
    log, limit = Log(), Topic("limit", TODAY)
    log.each(PARTIES[:2], Report(limit, b"400 kW"))
    log.skip_days(3)
    assert (limit.key in log.state.topics, log.state.decided(limit)) == (True, b"400 kW")
    log.skip_days(1)
    assert (limit.key in log.state.topics, log.state.decided(limit)) == (False, None)


def test_a_charter_is_converted_once_and_that_outdates_only_its_rivals() -> None:
    log = Log()
    log.approve(charter_change(log.state, network_fee="50"))
    unrelated = [ConvertCharter(1, b"second"), Move("party-2", "host", 1)]
    for change in (ConvertCharter(0, b"rival"), *unrelated):
        log.each(["party-4"], Propose(change))
    log.approve(ConvertCharter(0, b"first"))
    assert log.state.encoded_values(0) == b"first"
    assert [proposal.change for proposal in log.state.proposals.values()] == unrelated
    rejections = [log.execute("party-1", Propose(ConvertCharter(n, b"x"))) for n in (-1, 0, 2)]
    assert rejections == [Rejection.MALFORMED, Rejection.UNCHANGED, Rejection.MALFORMED]


def test_a_new_charter_does_not_undo_a_move() -> None:
    log = Log()
    log.approve(Move("party-2", "new-host", 1))
    log.approve(charter_change(log.state, network_fee="50"))
    log.skip_days(14)
    assert log.state.processes()["party-2"].host == "new-host"


def test_any_two_organisations_admit_a_member_if_two_are_needed() -> None:
    log = Log(join_approvals=2)
    log.each(["party-2", "party-3"], Propose(join("cara")))
    assert "cara" in log.state.members


def test_a_bus_counts_as_hosted_by_the_charter_of_the_eve_of_a_membership() -> None:
    """Only the operator itself can tell whose such a bus is; its organisation's party cannot."""
    log = Log(notice_days=0)
    log.approve(charter_change(log.state, hosted_members=("cara",)))
    log.skip_days(1)
    for name in ("cara", "dora"):
        log.each(["party-1"], Propose(join(name)))
    log.approve(charter_change(log.state, hosted_members=()))
    assert [is_vouched_for(log.state, name) for name in ("cara", "dora")] == [False, True]
