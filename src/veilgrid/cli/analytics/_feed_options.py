"""Options of ``veilgrid aggregate --feed``."""

from collections.abc import Mapping
from datetime import date
from typing import Any

from veilgrid.analytics.dp.continual_program import PER_DAY
from veilgrid.analytics.dp.run import Privacy
from veilgrid.analytics.dp.run_continual import FeedRequest
from veilgrid.errors import Finding, InputError


def feed_of(options: Mapping[str, Any], privacy: Privacy | None) -> FeedRequest | None:
    """Return what was asked of a feed; None if none was.

    Raises
    ------
    InputError
        Options that make no sense together, all at once.
    """
    count, per_day = options["feed"], options["per_day"]
    findings = []
    if count is None:
        if per_day is not None:
            findings.append(Finding("--per-day", "needs --feed", "add it, or leave this out"))
            raise InputError(findings)
        return None
    if privacy is None or privacy.budget is None:
        missing = "--epsilon" if privacy is None else "--budget"
        findings.append(Finding("--feed", f"needs {missing}", "the budget remembers the feed"))
    if options["function"] != "sum":
        problem = f"found {options['function']}, a feed publishes a running sum"
        findings.append(Finding("--function", problem, "use sum"))
    for name, usual in (("noise", "committee"), ("releases", 1), ("regions", None)):
        if options[name] not in (None, usual):
            findings.append(Finding(f"--{name}", "is not offered with --feed", "leave it out"))
    if options["rating"] is not None:
        findings.append(Finding("--rating", "is not compared with a running total"))
    if per_day is not None and per_day < 1:
        findings.append(Finding("--per-day", f"found {per_day}, expected 1 or more"))
    if privacy is not None and privacy.day is not None:
        try:
            date.fromisoformat(privacy.day)
        except ValueError:
            problem = f"found {privacy.day}, expected a date such as 2026-06-15"
            findings.append(Finding("--day", problem))
    if findings or privacy is None:
        raise InputError(findings)
    return FeedRequest(privacy=privacy, intervals=count, per_day=per_day or PER_DAY)
