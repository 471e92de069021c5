"""Options of ``veilgrid aggregate --epsilon``, and what a person is told about privacy."""

from collections.abc import Mapping
from typing import Any

from veilgrid.analytics.dp.mechanisms import MODES, Guarantee, delta_default
from veilgrid.analytics.dp.run import Privacy
from veilgrid.errors import Finding, InputError


def privacy_of(options: Mapping[str, Any]) -> Privacy | None:
    """Return what was asked about privacy; None if nothing was.

    Raises
    ------
    InputError
        Options that make no sense together, all at once.
    """
    findings = []
    others = ("delta", "budget", "day", "daily_epsilon", "noise", "releases")
    if options["epsilon"] is None:
        findings = [
            Finding(f"--{name.replace('_', '-')}", "needs --epsilon", "add it, or leave this out")
            for name in others
            if options[name] is not None
        ]
        if findings:
            raise InputError(findings)
        return None
    mode = options["noise"] or "committee"
    if mode not in MODES:
        findings.append(Finding("--noise", f"found {mode}, expected {', '.join(MODES)}"))
    for name in ("day", "daily_epsilon"):
        if options[name] is not None and options["budget"] is None:
            where = f"--{name.replace('_', '-')}"
            findings.append(Finding(where, "needs --budget", "name the file that keeps it"))
    if options["history"] is not None:
        problem = "opens what each source did, which no noise covers"
        findings.append(Finding("--history", problem, "leave it out with --epsilon"))
    releases = 1 if options["releases"] is None else options["releases"]
    try:
        delta = delta_default(1) if options["delta"] is None else options["delta"]
        Guarantee(options["epsilon"], delta, releases)
    except InputError as error:
        findings += error.findings
    if findings:
        raise InputError(findings)
    return Privacy(
        epsilon=options["epsilon"],
        delta=options["delta"],
        mode=mode,
        releases=releases,
        budget=options["budget"],
        day=options["day"],
        daily_epsilon=options["daily_epsilon"],
    )


def privacy_rows(privacy: Mapping[str, Any] | None) -> list[tuple[str, str]]:
    """Return what a person is told about privacy, as rows of a table."""
    if privacy is None:
        return []
    noise = f"{privacy['noise_sd']:.4g}"
    if privacy["noise_unit"] != "as the value":
        noise += f" {privacy['noise_unit']}"
    rows = [
        (
            "privacy",
            f"epsilon {privacy['epsilon']:g}, delta {privacy['delta']:g}; noise {noise}, "
            f"predicted error {privacy['predicted_error']:.2%}",
        )
    ]
    budget = privacy["budget"]
    if budget is not None:
        again = "; given before, nothing was spent" if budget["repeated"] else ""
        rows.append(
            (
                "budget",
                f"{budget['spent_epsilon']:.3g} of {budget['allowed_epsilon']:g} spent on "
                f"{budget['day']}{again}",
            )
        )
    return rows
