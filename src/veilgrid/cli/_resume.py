"""What ``veilgrid run --resume`` finds of an earlier run: finished days, and how it began."""

import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from veilgrid.plan.schemes import SCHEMES
from veilgrid.report.results import MARKER, SUMMARY, RunRecord, read_run
from veilgrid.scenario.scenario import Scenario


def begun_with(targets: Iterable[Path]) -> str | None:
    """Return the scheme of what an earlier run left at ``targets``; ``None`` if nothing is there.

    So ``--resume`` goes on as the run began, also one that an earlier default scheme began.
    """
    from veilgrid.deploy.local.resume import folder_of

    schemes = []
    for target in targets:
        if folder_of(target).is_dir():
            return "sealed"  # Nothing else keeps an unfinished day.
        with suppress(OSError, ValueError, AttributeError):  # What is damaged, finished() tells.
            summary = json.loads((target / SUMMARY).read_text(encoding="utf-8"))
            schemes.append(str(summary.get("scheme")))
    return schemes[0] if schemes and schemes[0] in SCHEMES else None


def finished(
    target: Path, scenario: Scenario, scheme: str, coordination: str | None
) -> RunRecord | None:
    """Return the run of the same day under the same scheme, if ``target`` has it whole."""
    if not (target / MARKER).is_file():
        return None
    record = read_run(target)
    summary = record.summary
    is_same = summary.get("scheme") == scheme and record.scenario.files() == scenario.files()
    is_same = is_same and coordination in (None, summary.get("coordination"))
    return record if is_same else None
