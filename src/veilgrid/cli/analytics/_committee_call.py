"""``veilgrid committee call``: call on part of a virtual power plant's firm capacity."""

import json
import math
import time
from pathlib import Path
from typing import Final

import click
import msgspec

from veilgrid.errors import Finding, InputError
from veilgrid.source.calls import POWER_MAX_KW, CallRequest, Direction, Droop

_ALL: Final = "all"
_DROOP: Final = Droop()


@click.command()
@click.argument("folder", metavar="DIR", type=click.Path(path_type=Path))
@click.option("--up", metavar="KW", help="Power to feed into the grid, or 'all' that is available.")
@click.option(
    "--down", metavar="KW", help="Power to draw from the grid, or 'all' that is available."
)
@click.option(
    "--for",
    "duration_s",
    type=click.IntRange(1, 86_400),
    help="Duration of the call in seconds. Default: the duration of the stated capacity.",
)
@click.option(
    "--frequency",
    is_flag=True,
    help="Reserve the power, so that each battery activates it by its own measured frequency.",
)
@click.option(
    "--nominal-hz", type=float, help=f"Nominal frequency. Default: {_DROOP.nominal_hz:g}."
)
@click.option(
    "--deadband-hz",
    type=float,
    help=f"Deviation at which the frequency response begins. Default: {_DROOP.deadband_hz:g}.",
)
@click.option(
    "--full-hz",
    type=float,
    help=f"Deviation at which the frequency response is complete. Default: {_DROOP.full_hz:g}.",
)
@click.option("--question", default="", help="Name of the query, if there are several fleets.")
@click.option(
    "--wait", "wait_s", default=300.0, help="Seconds to wait for the decision. Default: 300."
)
@click.option("--seed", type=int, expose_value=False, help="Ignored: it uses no randomness.")
@click.option("--json", "as_json", is_flag=True, help="Print the decision as one JSON object.")
def call(
    folder: Path,
    up: str | None,
    down: str | None,
    duration_s: int | None,
    frequency: bool,
    question: str,
    wait_s: float,
    as_json: bool,
    **droop_options: float | None,
) -> int:
    """Call on the virtual power plant in DIR, as its dispatcher.

    The next round turns the call into one public ratio, from which each battery derives its own
    share. A later result states what the fleet has delivered. The exit code is 1 if the committee
    rejects the call.

    Examples:
      veilgrid committee call fleet --up 500 --for 600

      veilgrid committee call fleet --down all --frequency
    """
    from veilgrid.committee.server.dispatcher import Dispatcher

    direction, kw = _parse_power(up, down)
    droop = _parse_droop(droop_options, is_frequency=frequency)
    if not 0 < wait_s <= 86_400:
        raise InputError([Finding("--wait", f"found {wait_s:g}, expected above 0 and up to 86400")])
    dispatcher = Dispatcher(folder, question)
    seconds = duration_s or dispatcher.config.file.duration_s or 0
    request = CallRequest(time.time_ns() // 10**6, direction, kw, seconds, droop)
    decision = dispatcher.call(request, wait_s)
    accepted = decision.call
    if as_json:
        fields = {
            "is_accepted": accepted is not None,
            "reason": decision.reason,
            "call": msgspec.to_builtins(accepted),
            "line": decision.line.decode(),
        }
        click.echo(json.dumps(fields))
    elif accepted is None:
        click.echo(f"rejected: {decision.reason}")
    else:
        start = time.strftime("%H:%M:%S UTC", time.gmtime(accepted.start_s))
        click.echo(
            f"accepted: {accepted.kw:g} kW {direction} for {seconds} s from {start}; ratio "
            f"{accepted.ratio:g}; measured {accepted.measured_s - accepted.end_s} s after its end"
        )
    return 1 if accepted is None else 0


def _parse_power(up: str | None, down: str | None) -> tuple[Direction, float | None]:
    """Return the direction and the power, which is None for all that is available."""
    if (up is None) == (down is None):
        raise InputError([Finding("--up, --down", "give exactly one of them")])
    direction: Direction = "down" if up is None else "up"
    text = up or down or ""
    if text == _ALL:
        return direction, None
    try:
        kw = float(text)
    except ValueError:
        kw = math.nan
    if not 0 < kw <= POWER_MAX_KW:
        problem = f"found {text[:40]!r}, expected a power in kW above 0, or {_ALL}"
        raise InputError([Finding(f"--{direction}", problem)])
    return direction, kw


def _parse_droop(options: dict[str, float | None], *, is_frequency: bool) -> Droop | None:
    given = {name: value for name, value in options.items() if value is not None}
    names = ", ".join(f"--{name.replace('_', '-')}" for name in given)
    if not is_frequency:
        if given:
            raise InputError([Finding(names, "has no effect without --frequency", "add that")])
        return None
    try:
        return msgspec.convert(given, Droop)
    except msgspec.ValidationError as error:
        raise InputError([Finding(names, str(error))]) from None
