"""What a person should know of the input: said on standard error, before the work begins."""

from collections.abc import Iterable, Sequence

import click

from veilgrid.errors import Finding
from veilgrid.scenario.scenario import Scenario


def tell(remarks: Iterable[Finding]) -> list[str]:
    """Say remarks, each once and on a line of its own; return them as ``remarks`` in JSON has them.

    Standard output stays free for the answer, so this serves with and without ``--json``.
    """
    lines = list(dict.fromkeys(str(remark) for remark in remarks))
    for line in lines:
        click.echo(f"remark: {line}", err=True)
    return lines


def tell_of_days(days: Sequence[Scenario]) -> None:
    """Say the remarks of several days; one that not all of them have names whose it is."""
    owners: dict[str, list[str]] = {}
    for day in days:
        for line in dict.fromkeys(str(remark) for remark in day.remarks):
            owners.setdefault(line, []).append(day.name)
    for line, names in owners.items():
        whose = "" if len(names) == len(days) else f"{', '.join(names)}: "
        click.echo(f"remark: {whose}{line}", err=True)
