"""``veilgrid study market``: a screened market of simulated households."""

from pathlib import Path

import click

from veilgrid.cli.study.options import (
    add_study_options,
    finish_study,
    prepare_folder,
    print_progress,
)


@click.command()
@click.option(
    "--participants",
    type=click.IntRange(20, 2000),
    default=200,
    show_default=True,
    help="Number of simulated households, of which 5 % manipulate.",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 1000),
    default=20,
    show_default=True,
    help="Number of rounds that the service clears.",
)
@add_study_options
def market(participants: int, rounds: int, out: Path, seed: int, as_json: bool) -> int:
    """Run a local market on this machine, and report its prices with and without screening.

    A coordinator and four parties clear the same secret-shared orders in a screened and in an
    unscreened market. Some households fail, freeze, are noisy or manipulate, and a cloud halves
    the supply for a few rounds. The seed determines the orders; the service runs in real time.

    Example:
      veilgrid study market --out out/market
    """
    from veilgrid.report.studies.market import build_page
    from veilgrid.study.market.study import run_study

    prepare_folder(out)
    summary = run_study(participants, rounds, seed, print_progress)
    finish_study(out, summary, build_page(summary), as_json)
    return 0
