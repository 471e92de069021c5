"""Collect validation errors and warnings, and format parts of their messages.

A ``Finding`` is one error or warning: its location, the problem and advice on how to fix it.
"""

import difflib
import re
from collections.abc import Iterable

from veilgrid.errors import Finding

LISTED_NAMES_MAX = 6
MERGE_THRESHOLD = 4
"""The number of similar errors from which they are merged into one."""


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


def merge_repeated_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Merge errors that repeat within a column into one that lists the further rows.

    Errors are merged if they differ only in row and value. Small groups are listed individually,
    and the order is preserved.
    """
    groups: dict[tuple[str, str, str], list[Finding]] = {}
    for finding in dict.fromkeys(findings):
        where = re.sub(r" row \d+", " row", finding.where)
        problem = re.sub(r"'[^']*'|\"[^\"]*\"|-?\d[\d.e+-]*", "#", finding.problem)
        groups.setdefault((where, problem, finding.advice), []).append(finding)
    merged = []
    for group in groups.values():
        first, *others = group
        rows = [row[1] for other in others if (row := re.search(r" row (\d+)", other.where))]
        if len(group) < MERGE_THRESHOLD or not rows:
            merged += group
            continue
        problem = f"{first.problem}{format_more_rows(len(others))}: {format_names(rows)}"
        merged.append(Finding(first.where, problem, first.advice))
    return merged


def format_names(names: Iterable[object]) -> str:
    """Join the first few names, and count the rest."""
    listed = [str(name) for name in names]
    more = len(listed) - LISTED_NAMES_MAX
    return ", ".join(listed[:LISTED_NAMES_MAX]) + (f" and {more} more" if more > 0 else "")


def format_more_rows(count: int, where: str = "") -> str:
    """Return a phrase that counts further rows with the same error; empty if there are none."""
    return f"; {count} more row{'s' * (count > 1)} {where} likewise".replace("  ", " ") * (
        count > 0
    )


def suggest_name(name: str, known: Iterable[str]) -> str:
    """Suggest the known name that is closest to ``name``; empty if none is close."""
    lowered = {candidate.lower(): candidate for candidate in known}
    close = difflib.get_close_matches(name.lower(), list(lowered), n=1, cutoff=0.7)
    return f"did you mean {lowered[close[0]]}?" if close else ""


def quote_text(text: str) -> str:
    """Quote a text for a message, shortened if it is long."""
    return repr(text if len(text) <= 40 else text[:37] + "...")
