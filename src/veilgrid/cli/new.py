"""``veilgrid new``: write a small example scenario folder for the user to edit.

A *scenario* is a set of tables that describe a network, its devices and the prices of one day.
"""

import json
from datetime import date, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

import click

from veilgrid.errors import Finding, InputError
from veilgrid.scenario.folders import save_files
from veilgrid.scenario.scenario import Scenario
from veilgrid.scenario.templates import TEMPLATES, render_template
from veilgrid.tables.diagnostics import suggest_name

_EXAMPLES = """\b
Examples:
  veilgrid new street my-street
  veilgrid run my-street
"""


@click.command(epilog=_EXAMPLES)
@click.argument("kind", type=click.Choice(list(TEMPLATES)))
@click.argument("folder", type=click.Path(path_type=Path))
@click.option("--day", help="Day to plan, e.g. 2026-05-04. Default: tomorrow.")
@click.option(
    "--time-zone", default="Europe/Berlin", show_default=True, help="Time zone of the scenario."
)
@click.option("--seed", type=int, help="Ignored: this command uses no randomness.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def new(
    kind: str,
    folder: Path,
    day: str | None,
    time_zone: str,
    seed: int | None,  # noqa: ARG001 - every command accepts --seed
    as_json: bool,
) -> None:
    """Write a small example scenario into the new FOLDER, to be edited by hand.

    A building has four members and needs no network data, which also suits a community whose
    cables are unknown. A street has six homes behind a low-voltage transformer, and a feeder has
    five sites at 20 kV. All tables are in kW and local times.
    """
    planned_day = _parse_day(day, time_zone)
    name = folder.absolute().name
    texts = render_template(
        TEMPLATES[kind],
        name=json.dumps(name, ensure_ascii=False)[1:-1],
        folder=str(folder),
        day=planned_day.isoformat(),
        time_zone=time_zone,
    )
    files = {file: text.encode() for file, text in texts.items()}
    Scenario.from_files(files)  # This validates the files before they are written.
    target = save_files(files, folder)
    if as_json:
        click.echo(
            json.dumps({"scenario": str(target), "kind": kind, "day": planned_day.isoformat()})
        )
        return
    click.echo(f"{target}: a {kind} with {len(TEMPLATES[kind].load_kw)} customers on {planned_day}")
    click.echo(f"next: veilgrid run {folder}; {folder}/README.md explains the files")


def _parse_day(text: str | None, time_zone: str) -> date:
    """Parse the date; the default is tomorrow in the given time zone."""
    try:
        zone = ZoneInfo(time_zone)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        advice = suggest_name(time_zone, available_timezones()) or "e.g. Europe/Berlin"
        problem = f"is {time_zone!r}, which is not a known time zone"
        raise InputError([Finding("option --time-zone", problem, advice)]) from error
    if text is None:
        return datetime.now(zone).date() + timedelta(days=1)
    try:
        return date.fromisoformat(text)
    except ValueError as error:
        raise InputError(
            [Finding("option --day", f"is {text!r}, which is not a date", "e.g. 2026-05-04")]
        ) from error
