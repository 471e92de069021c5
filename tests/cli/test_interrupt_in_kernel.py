"""Ctrl-C inside a compiled kernel ends the command like any other."""

import pytest

from veilgrid.cli import cli, main


@pytest.mark.parametrize(
    ("origin", "outcome"), [(KeyboardInterrupt, SystemExit), (ValueError, SystemError)]
)
def test_only_a_wrapped_interrupt_ends_without_a_traceback(origin, outcome, monkeypatch, capsys):
    def raise_as_numba_does(**_: object) -> None:
        inner = SystemError("returned a result with an exception set")
        inner.__cause__ = origin()
        raise SystemError("returned a result with an exception set") from inner

    monkeypatch.setattr(cli, "main", raise_as_numba_does)
    with pytest.raises(outcome):
        main(["run"])
    assert ("interrupted" in capsys.readouterr().err) is (origin is KeyboardInterrupt)
