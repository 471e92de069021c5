"""Warnings about the input reach the user from every command that reads it."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.support.command import call, parsed
from tests.support.sealed_days import small
from veilgrid.cli import cli
from veilgrid.scenario.folders import open_scenario, save_scenario

WORD = "colour"
"""A column that no device has: it is ignored, and that has to be said."""


@pytest.fixture
def remarked(tmp_path: Path) -> Path:
    folder = save_scenario(small(2), tmp_path / "remarked")
    file = folder / "devices.csv"
    head, *rows = file.read_text().splitlines()
    file.write_text("\n".join([f"{head},{WORD}", *(f"{row},red" for row in rows)]) + "\n")
    assert [WORD in str(remark) for remark in open_scenario(folder).remarks] == [True]
    return folder


@pytest.mark.parametrize(
    "arguments",
    [
        ("run", "--scheme", "central"),
        ("compare", "--schemes", "alone,central", "--no-attacks"),
        ("attack", "--case", "dishonest-site", "--scheme", "central"),
        ("audit", "--scheme", "central"),
        ("simulate", "--seed", "1"),
    ],
    ids=lambda arguments: arguments[0],
)
def test_a_warning_is_printed_once_on_stderr_and_included_in_the_json(
    capsys, remarked, arguments
) -> None:
    """Otherwise a heat pump is planned with another efficiency than its owner wrote."""
    verb, *options = arguments
    _, out, err = call(capsys, verb, remarked, *options, "--json")
    lines = [line for line in err.splitlines() if WORD in line]
    assert len(lines) == 1
    assert lines[0].startswith("remark: devices.csv")
    assert [f"remark: {remark}" for remark in parsed(out)["remarks"]] == lines


@pytest.mark.slow
def test_a_deployment_prints_warnings_before_it_starts(remarked) -> None:
    command = [sys.executable, "-m", "veilgrid", "up", str(remarked), "--json", "--sites", "1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)
    assert done.stderr.count(WORD) == 1
    assert WORD in json.loads(done.stdout)["remarks"][0]


def test_a_person_sees_warnings_without_asking_for_json(capsys, remarked) -> None:
    _, out, err = call(capsys, "run", remarked, "--scheme", "central")
    assert WORD in err
    assert WORD not in out


def test_a_report_shows_the_warnings_of_its_run(capsys, remarked, tmp_path) -> None:
    target = tmp_path / "out"
    call(capsys, "run", remarked, "--scheme", "central", "--out", target)
    assert WORD in (target / "report.html").read_text()
    (target / "report.html").unlink()
    _, out, err = call(capsys, "report", target, "--json")
    assert WORD in err
    assert WORD in parsed(out)["remarks"][0]
    assert WORD in (target / "report.html").read_text()


def test_a_warning_of_one_day_among_several_names_the_day(capsys, remarked, tmp_path) -> None:
    """What all days share is said once, not once a day."""
    shared = replace(open_scenario(remarked), name="monday", remarks=())
    other = save_scenario(shared, tmp_path / "other")
    _, _, err = call(capsys, "run", remarked, other, "--scheme", "central", "--json")
    assert f"remark: small: devices.csv row 1, column {WORD}" in err
    _, _, err = call(capsys, "run", remarked, remarked, "--scheme", "central", "--json")
    assert err.count(WORD) == 1


def test_days_are_not_rehearsed_where_no_gate_closes(remarked, tmp_path) -> None:
    """One day would be planned, and the process would then stand without a word."""
    folder = tmp_path / "grid"
    result = CliRunner().invoke(cli, ["init", str(folder), "--scenario", str(remarked)])
    assert result.exit_code == 0
    for words in (["node", folder / "nodes" / "operator.toml"], ["up", remarked]):
        command = [sys.executable, "-m", "veilgrid", *words, "--rehearse", "2"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert (done.returncode, "--rehearse" in done.stderr) == (2, True)


def test_init_prints_the_warnings_of_its_scenario(remarked, tmp_path) -> None:
    words = ["init", str(tmp_path / "grid"), "--scenario", str(remarked), "--json"]
    done = CliRunner().invoke(cli, words)
    assert done.stderr.count(WORD) == 1
    assert WORD in " ".join(json.loads(done.stdout)["remarks"])
