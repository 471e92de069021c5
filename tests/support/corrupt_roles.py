"""Simulate a community with a corrupt member, party and operator in turn, who lie before they sign.

Usage: `python -m tests.support.corrupt_roles [DAYS [SEED [ROLE...]]]`. It exits 1 for a violation.
"""

import sys
import tempfile
from pathlib import Path

from tests.support.simulated_homes import record_street
from veilgrid.study.community.insider import ROLES
from veilgrid.study.community.recording import Recording
from veilgrid.study.community.simulation import simulate_community


def main(day_count: str = "60", seed: str = "1", *roles: str) -> bool:
    """Print one line for each role and each violation; return whether there is any."""
    has_violations = False
    with tempfile.TemporaryDirectory() as home:
        record_street(folder := Path(home, "recorded"), repeats=int(day_count) // 35 + 1)
        for role in roles or ROLES:
            result = simulate_community(Recording(folder), int(day_count), int(seed), corrupt=role)
            print(
                f"{role}: {result.days_planned} days planned, {result.periods_billed} periods "
                f"billed, {result.signals} signals, faults {result.faults}",
                *result.violations,
                sep="\n  ",
                flush=True,
            )
            has_violations |= bool(result.violations)
    return has_violations


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
