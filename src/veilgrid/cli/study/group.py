"""The command group ``veilgrid study``."""

import click


@click.group()
def study() -> None:
    """Run a study of one of the two systems, and write an illustrated report."""
