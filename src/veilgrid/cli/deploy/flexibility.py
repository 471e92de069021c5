"""``veilgrid flexibility``: show a community's firm flexibility, and request a temporary limit."""

import json
import time
from datetime import datetime
from pathlib import Path
from typing import Any, Final
from zoneinfo import ZoneInfo

import click
import msgspec

from veilgrid.cli.deploy.charter import JSON, SEED
from veilgrid.control.flexibility.terms import Request, request_at
from veilgrid.deploy.log import outbox
from veilgrid.deploy.log.folder import read_state
from veilgrid.deploy.log.view import LogState
from veilgrid.deploy.service.flexibility.requests import (
    VOID,
    make_request,
    submission_of,
    timeline_at,
)
from veilgrid.deploy.service.flexibility.status import flexibility_status
from veilgrid.deploy.settings import Settings, read_settings
from veilgrid.errors import SetupError

_WAIT_S: Final = 15.0
_NOT_OFFERED: Final = "the community offers no flexibility; its charter needs a table [flexibility]"
_config = click.argument("config", metavar="CONFIG.toml", type=click.Path(path_type=Path))


@click.group()
def flexibility() -> None:
    """Show a community's firm flexibility, or request a temporary limit."""


@flexibility.command()
@_config
@SEED
@JSON
def show(config: Path, as_json: bool) -> None:
    """Show the firm flexibility, the requests and their records.

    CONFIG.toml is the file of a process. Only the operator's process gets the firm flexibility.
    """
    settings, state = _open(config)
    if (status := flexibility_status(settings.state, state, time.time())) is None:
        raise SetupError(_NOT_OFFERED)
    if as_json:
        click.echo(json.dumps(status))
        return
    zone = ZoneInfo(settings.deployment.zone)
    if (firm := status["firm"]) is None:
        click.echo("This process has no current statement of firm flexibility.")
    else:
        click.echo(f"From {_time(firm['start_s'], zone)}, at {firm['confidence']:.1%} confidence:")
        for own in firm["durations"]:
            click.echo(
                f"  {own['minutes']} minutes: shed {own['shed_kw']:g} kW or absorb "
                f"{own['absorb_kw']:g} kW, from an expected import of {own['baseline_kw']:g} kW"
            )
    for record in status["records"]:
        click.echo(_describe_record(record, zone))
    for asked in status["requests"]:
        click.echo(f"Requested: {_describe(asked, zone)}.")
    if status["shortfall_kw"]:
        click.echo(f"The limit is being missed by about {status['shortfall_kw']:g} kW.")


@flexibility.command()
@_config
@click.option(
    "--import-max",
    type=float,
    metavar="KW",
    help="Highest net import of the community; a negative limit asks for export.",
)
@click.option(
    "--export-max",
    type=float,
    metavar="KW",
    help="Highest net export of the community; a negative limit asks for import.",
)
@click.option("--minutes", type=float, help="Duration of the request, from 5 minutes to a day.")
@click.option(
    "--start",
    metavar="TIME",
    help="Start with a UTC offset, such as 2026-06-01T18:00+02:00. Default: the next signal.",
)
@click.option("--cancel", is_flag=True, help="End the requests of the next day, or of --minutes.")
@SEED
@JSON
def request(config: Path, as_json: bool, **options: Any) -> None:
    """Request a temporary limit on the community's net exchange.

    CONFIG.toml is the file of a running process that the charter names as a source of requests.
    """
    settings, state = _open(config)
    operation = submission_of(state, make_request(state, settings.node, time.time(), **options))
    key, deadline_s = outbox.post(settings, operation), time.monotonic() + _WAIT_S
    while (decided := state.decided(operation.topic)) is None:
        if (answer := outbox.answer(settings, key)) is not None and answer.rejection is not None:
            raise SetupError(f"the log has rejected the request: {answer.rejection}")
        if time.monotonic() >= deadline_s:
            raise SetupError(
                f"the request is not confirmed after {_WAIT_S:g} s, and applies as soon as it is; "
                f"check that {settings.node} and the parties are running"
            )
        time.sleep(0.25)
        state = read_state(settings) or state
    if decided == VOID:
        raise SetupError("the request had ended by the parties' clocks; check this host's clock")
    asked = msgspec.msgpack.decode(decided, type=Request)
    applied = request_at(timeline_at(state, asked.start_s), asked.start_s)
    if not options["cancel"] and applied != asked:
        minutes = (applied.end_s - asked.start_s) / 60.0 if applied else 0.0
        problem = f"only {minutes:g} minutes of it are within the charter's hours_per_day_max"
        click.echo(f"warning: {problem}", err=True)
    fields = msgspec.structs.asdict(asked)
    text = f"Confirmed: {_describe(fields, ZoneInfo(settings.deployment.zone))}."
    click.echo(json.dumps(fields) if as_json else text)


def _open(config: Path) -> tuple[Settings, LogState]:
    settings = read_settings(config)
    if (state := read_state(settings)) is None or not state.is_founded:
        raise SetupError(f"{settings.node} has no copy of the community's log; start it first")
    return settings, state


def _time(time_s: float, zone: ZoneInfo) -> str:
    return f"{datetime.fromtimestamp(time_s, zone):%Y-%m-%d %H:%M}"


def _describe_record(record: dict[str, Any], zone: ZoneInfo) -> str:
    return (
        f"Ended: {_describe(record, zone)}; the mean import of {record['member_count']} of "
        f"{record['group_size']} site processes was {record['exchange_kw']:g} kW, and "
        f"{record['shifted_kwh']:.1f} kWh were shifted."
    )


def _describe(fields: dict[str, Any], zone: ZoneInfo) -> str:
    limits = [
        f"an {side} of at most {fields[f'{side}_max_kw']:g} kW"
        for side in ("import", "export")
        if fields[f"{side}_max_kw"] is not None
    ]
    span = f"from {_time(fields['start_s'], zone)} to {_time(fields['end_s'], zone)}"
    return f"{' and '.join(limits) or 'no limit'} {span}"
