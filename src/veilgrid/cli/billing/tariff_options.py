"""The options for the grid's prices that ``veilgrid bill`` and ``veilgrid new`` share."""

from collections.abc import Callable
from typing import Any, TypeVar

import click

_Command = TypeVar("_Command", bound=Callable[..., Any])


def tariff_options(command: _Command) -> _Command:
    """Add ``--buy``, ``--sell``, ``--price-column`` and ``--price-unit`` to a command."""
    buy = click.option(
        "--buy",
        metavar="PRICE",
        help='Price of energy from the grid: a fixed one, such as "28 ct/kWh", or a formula of the '
        'price in --tariff, such as "market + 17 ct/kWh".',
    )
    sell = click.option(
        "--sell", metavar="PRICE", help='Price of feed-in, such as "7 ct/kWh" or "market".'
    )
    column = click.option(
        "--price-column", metavar="COLUMN", help="Column of --tariff that holds the market price."
    )
    unit = click.option(
        "--price-unit", metavar="UNIT", help="Unit of the prices in --tariff, if it states none."
    )
    return buy(sell(column(unit(command))))
