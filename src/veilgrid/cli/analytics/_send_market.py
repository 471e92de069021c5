"""The output of ``veilgrid send`` in a market: a round's trade, and the amount for a period."""

import json
from collections.abc import Mapping
from dataclasses import asdict
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from veilgrid.errors import Finding, InputError
from veilgrid.source.sender import Result, read_invitation
from veilgrid.source.statement import PeriodStatement, fetch_statements

_AMOUNT_PARAMETERS: Final = {"invitation", "amount", "keys", "seed", "as_json"}


def describe_trade(result: Result, source: str) -> str:
    """Describe a source's trade in a round, and any flag or reduced weight of its own."""
    signed = result.figure
    parts = [_describe_quantity(result)]
    if kinds := [flag["kind"] for flag in signed.get("flags", ()) if flag["participant"] == source]:
        parts.append(f"flagged: {', '.join(kinds)}")
    if weight := signed.get("next_weights", {}).get(source):
        parts.append(f"the next order counts with {weight:.3g} of its quantity")
    return "; ".join(parts)


def _describe_quantity(result: Result) -> str:
    if result.figure.get("network", {}).get("withheld"):
        return "all trades are withheld, because the network cannot carry them"
    if result.price is None:
        return "nobody trades in this zone" if result.figure["volume"] else "nobody trades"
    if not result.award:
        return f"nothing traded at {result.price:.6g}"
    verb = "bought" if result.award > 0 else "sold"
    return f"{verb} {abs(result.award):.6g} at {result.price:.6g}"


def print_amounts(invitation: Path, key_file: Path, period: str, *, as_json: bool) -> int:
    """Print a source's verified amount for each market and period; return the exit code."""
    context = click.get_current_context()
    if any(
        context.get_parameter_source(name) == ParameterSource.COMMANDLINE
        for name in context.params.keys() - _AMOUNT_PARAMETERS
    ):
        raise InputError([Finding("--amount", "sends no order", "omit the other options")])
    for statement in fetch_statements(read_invitation(invitation), key_file, period):
        click.echo(_to_json(asdict(statement)) if as_json else _describe_statement(statement))
    return 0


def _to_json(statement: Mapping[str, Any]) -> str:
    """Write quantities and money as decimal strings, which keep every digit."""
    return json.dumps(statement, default=_format_exactly)


def _format_exactly(value: Decimal) -> str:
    text = f"{value:f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def _describe_statement(statement: PeriodStatement) -> str:
    prefix = f"{statement.question}: " if statement.question else ""
    verb = "receives" if statement.amount < 0 else "pays"
    amount, bought, sold = (
        _format_exactly(value)
        for value in (statement.amount.copy_abs(), statement.bought, statement.sold)
    )
    until = datetime.fromtimestamp(statement.time, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    return (
        f"{prefix}{statement.period}: {verb} {amount}; bought {bought} and sold {sold}, up to "
        f"round {statement.round} at {until}"
    )
