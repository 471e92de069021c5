"""A short run of the campaign in mpc_naming.py, which checks who is blamed."""

from tests.support.mpc_naming import campaign, run_trial


def test_nobody_honest_is_named_and_somebody_corrupt_is() -> None:
    """A part of the campaign; docs/protocols/mpc.md 9 names the command for all of it."""
    counts = campaign(200)
    assert sum(counts.values()) == 200
    assert sum(count for (_, kind), count in counts.items() if "cheated" in kind) > 60
    assert sum(count for (_, kind), count in counts.items() if "silent" in kind) > 10
    assert sum(count for (_, kind), count in counts.items() if kind == "right") > 30


def test_trials_replay() -> None:
    first, again = run_trial(4711), run_trial(4711)
    assert first.deviations == again.deviations
    assert first.outcomes == again.outcomes
