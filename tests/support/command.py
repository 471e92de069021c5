"""The command as tests call it: in this process, with its exit code, answer and messages."""

import json

import pytest

from veilgrid.cli import main


def call(capsys: pytest.CaptureFixture[str], *arguments: object) -> tuple[int, str, str]:
    """Run the command in this process; return its exit code, stdout and stderr."""
    capsys.readouterr()
    with pytest.raises(SystemExit) as ended:
        main([str(argument) for argument in arguments])
    told = capsys.readouterr()
    code = ended.value.code
    assert isinstance(code, int)
    return code, told.out, told.err


def no_constant(name: str) -> None:
    pytest.fail(f"{name} is no JSON")


def parsed(text: str) -> dict:
    """Exactly one JSON object on one line, in the JSON of the standard."""
    assert text.endswith("}\n")
    assert text.count("\n") == 1
    found = json.loads(text, parse_constant=no_constant)
    assert isinstance(found, dict)
    return found
