"""Direct examples at the boundaries of the log's rules."""

import pytest
from msgspec.structs import replace

from tests.deploy.log.test_rules import Log
from tests.support.log_world import BUSES, TODAY, TOMORROW, charter_change, join
from veilgrid.community.log.records import ChangeCharter
from veilgrid.community.log.view import add_days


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
