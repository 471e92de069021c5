"""The questions about unclear meter files, on a terminal and without one."""

import json

import pytest
from click.testing import CliRunner

from tests.scenario.test_meter_files import ANNA, BEN, CAFE, HOURS, table
from veilgrid.cli.billing import questions
from veilgrid.cli.new import new
from veilgrid.scenario.meters.questions import UnclearInput


@pytest.fixture
def downloads(tmp_path):
    folder = tmp_path / "downloads"
    folder.mkdir()
    (folder / "mill_kwh.csv").write_text(table(Xa=ANNA, Xb=CAFE))
    (folder / "weir_kwh.csv").write_text(table(Xa=BEN, Xb=2 * CAFE))
    (folder / "meters.toml").write_text('# Ours\n[[meter]]\noutliers = "keep"')
    return folder


def new_community(downloads, name, *options, typed=None):
    arguments = ["community", str(downloads.parent / name), "--meters", str(downloads), *options]
    return CliRunner().invoke(new, arguments, input=typed)


def test_answers_on_a_terminal_are_saved_and_serve_every_file_of_the_layout(downloads, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(questions, "is_interactive", lambda: True)
        result = new_community(downloads, "first", typed="n\n\nexport\nimport\n")
    assert result.exit_code == 0, result.output
    assert f"Xa (at 3, 12 and 19 o'clock: {ANNA[3]}, {ANNA[12]}, {ANNA[19]}" in result.output
    assert f"{CAFE.sum():.1f} kWh drawn, {ANNA.sum():.1f} kWh fed in" in result.output
    assert (downloads / "meters.toml").read_text().startswith("# Ours\n")
    (downloads / "dam_kwh.csv").write_text(table(Xb=BEN, Xa=CAFE))
    dam = json.loads(new_community(downloads, "second", "--json").stdout)["meters"][0]
    assert (dam["meter"], dam["export_kwh"]) == ("dam", pytest.approx(CAFE.sum()))


def test_settings_in_another_encoding_are_not_damaged(downloads, monkeypatch):
    monkeypatch.setattr(questions, "is_interactive", lambda: True)
    before = (downloads / "meters.toml").read_text().encode("utf-16")
    (downloads / "meters.toml").write_bytes(before)
    error = new_community(downloads, "first", typed="n\nexport\nimport\n").exception
    assert "add them yourself" in str(error)
    assert (downloads / "meters.toml").read_bytes() == before


def test_a_script_gets_a_tried_setting_and_nothing_is_written(downloads):
    before = (downloads / "meters.toml").read_text()
    error = new_community(downloads, "first", typed="n\nexport\nimport\n").exception
    assert isinstance(error, UnclearInput)
    assert 'columns = { "Xa" = "import", "Xb" = "export" }\n# mill: ' in str(error)
    assert (downloads / "meters.toml").read_text() == before


def test_the_offsets_of_the_files_replace_the_default_zone_but_not_a_stated_one(tmp_path):
    (folder := tmp_path / "downloads").mkdir()
    times = HOURS.tz_localize(None).tz_localize("Europe/London")
    (folder / "anna_kwh.csv").write_text(table(times, usage=ANNA))
    assumed = new_community(folder, "assumed", "--json")
    assert "UTC+01:00 is taken from the meter files" in assumed.output
    assert "2026-06-01T00:00:00+01:00" in (tmp_path / "assumed" / "scenario.toml").read_text()
    new_community(folder, "stated", "--time-zone", "Europe/Berlin")
    assert "Europe/Berlin" in (tmp_path / "stated" / "scenario.toml").read_text()
