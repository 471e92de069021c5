"""Collect validation errors and warnings, and list names in their messages."""

import difflib
from collections.abc import Iterable

from veilgrid.errors import Finding

LISTED_NAMES_MAX = 6


class Diagnostics:
    """A collector of validation errors and warnings, in the order of discovery."""

    def __init__(self) -> None:
        self.errors: list[Finding] = []
        self.warnings: list[Finding] = []

    def add_error(self, where: str, problem: str, advice: str = "") -> None:
        """Record an error."""
        self.errors.append(Finding(where, problem, advice))

    def add_warning(self, where: str, problem: str, advice: str = "") -> None:
        """Record a warning."""
        self.warnings.append(Finding(where, problem, advice))


def format_names(names: Iterable[object]) -> str:
    """Join the first few names, and count the rest."""
    listed = [str(name) for name in names]
    more = len(listed) - LISTED_NAMES_MAX
    return ", ".join(listed[:LISTED_NAMES_MAX]) + (f" and {more} more" if more > 0 else "")


def suggest_name(name: str, known: Iterable[str]) -> str:
    """Suggest the known name that is closest to ``name``; empty if none is close."""
    lowered = {candidate.lower(): candidate for candidate in known}
    close = difflib.get_close_matches(name.lower(), list(lowered), n=1, cutoff=0.7)
    return f"did you mean {lowered[close[0]]}?" if close else ""
