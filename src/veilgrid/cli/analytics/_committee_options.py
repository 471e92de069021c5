"""What ``veilgrid committee init`` is asked for, as ``committee.toml`` has it."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from veilgrid.analytics.aggregate.confidence import FLEET_LEVEL
from veilgrid.analytics.aggregate.query import Source
from veilgrid.cli.analytics._read_readings import read_readings
from veilgrid.cli.analytics._read_table import read
from veilgrid.committee.config import (
    CAPACITY,
    FORMAT,
    CommitteeFile,
    NamedQuestion,
    QuestionsFile,
    QuestionTable,
    SourceEntry,
)
from veilgrid.committee.config_checks import is_for
from veilgrid.errors import Finding, InputError
from veilgrid.tables.reader import Notes, Wanted

_KEYS: Final = {
    "every": "every_s",
    "window": "window_s",
    "hold": "hold_s",
    "learn": "learns",
    "on-request": "on_request",
    "price-lower": "price_lower",
    "price-upper": "price_upper",
    "price-step": "price_step",
}
"""Keys whose option has another name."""
FAILURE: Final = "failure_probability"
_WINDOW_S: Final = 30.0


def read_sources(
    path: Path, shocks: Path | None
) -> tuple[tuple[SourceEntry, ...], dict[str, Any], list[Finding]]:
    """Read the table of sources, and what may happen to devices among them.

    Returns
    -------
    entries, scenarios, remarks
        Without a column ``failure_probability`` there are no scenarios.
    """
    header = read(path, Wanted(required=("source",)), Notes()).header
    if FAILURE not in header and shocks is None:
        found, _, remarks = read_readings(path, has_values=False)
        return _entries(found.sources, [()] * len(found.sources)), {}, remarks
    from veilgrid.cli.analytics.capacity import read_fleet

    fleet, further = read_fleet(path, shocks, ("source", "upper", FAILURE))
    known = (FAILURE, *fleet.scenarios)
    found, _, remarks = read_readings(path, has_values=False, others=known)
    failures = [tuple(row) for row in fleet.history.failure.T.tolist()]
    scenarios = {"scenarios": fleet.scenarios, "chances": fleet.history.weights.tolist()}
    return _entries(found.sources, failures), scenarios, [*remarks, *further]


def _entries(
    sources: Sequence[Source], failures: Sequence[tuple[float, ...]]
) -> tuple[SourceEntry, ...]:
    return tuple(
        SourceEntry(
            name=one.name,
            tier=one.tier,
            lower=one.lower,
            upper=one.upper,
            baseline=one.baseline,
            reliability=one.reliability,
            failure=failure,
            invitation="",
        )
        for one, failure in zip(sources, failures, strict=True)
    )


def committee_file(
    given: Mapping[str, Any], questions: Sequence[str], source: tuple[SourceEntry, ...]
) -> CommitteeFile | QuestionsFile:
    """Return the file for one question, or for several that share what the options say.

    Parameters
    ----------
    given
        By option without dashes.
    questions
        As typed: ``NAME: option=value ...``.
    source
        All sources.

    Raises
    ------
    InputError
        Every word that means nothing.
    """
    if not questions:
        if given["function"] is None:
            advice = "or --question for several"
            raise InputError([Finding("--function", "is missing", advice)])
        if given["function"] != CAPACITY:  # They are the table's, for whoever asks for them.
            given = {name: given[name] for name in given if name not in ("scenarios", "chances")}
        return CommitteeFile(format=FORMAT, source=source, **_fields(given, QuestionTable, "--"))
    findings: list[Finding] = []
    found = []
    for text in questions:
        name, _, rest = text.partition(":")
        where = f"--question {name.strip()[:40]}"
        try:
            words = dict(_words(rest, where))
            function = words.get("function", given["function"])
            if function is None:
                raise InputError([Finding(f"{where}: function", "is missing")])
            shared = {
                option: value
                for option, value in given.items()
                if is_for(_KEYS.get(option, option), function)
            }
            told = shared | words | {"name": name.strip()}
            found.append(NamedQuestion(**_fields(told, NamedQuestion, f"{where}: ")))
        except InputError as error:
            findings += error.findings
    if findings:
        raise InputError(findings)
    return QuestionsFile(format=FORMAT, question=tuple(found), source=source)


def _words(text: str, where: str) -> Iterator[tuple[str, Any]]:
    """Yield option and value of each word."""
    try:
        words = shlex.split(text)
    except ValueError as error:
        raise InputError([Finding(where, str(error), "close the quotes")]) from None
    for word in words:
        option, sign, value = word.partition("=")
        if not sign:
            advice = "for example 'load: function=sum every=60'"
            raise InputError([Finding(where, f"{word[:80]!r} is no option=value", advice)])
        yield option, value.split(",") if option in ("tiers", "sources") else value


def _fields(given: Mapping[str, Any], kind: type[QuestionTable], where: str) -> dict[str, Any]:
    """Return the values of a question's keys, converted from text where they were typed so."""
    types = {field.name: field.type for field in msgspec.structs.fields(kind)}
    fields, findings = {}, []
    for option, value in given.items():
        key = _KEYS.get(option, option)
        if key not in types or option in _KEYS.values():
            findings.append(Finding(f"{where}{option[:40]}", "is no option of a question"))
        elif value is not None:
            try:
                fields[key] = msgspec.convert(value, types[key], strict=False)
            except msgspec.ValidationError as error:
                findings.append(Finding(f"{where}{option}", str(error)))
    if findings:
        raise InputError(findings)
    if fields.get("function") == CAPACITY:
        fields.setdefault("confidence", FLEET_LEVEL)
    fields.setdefault("window_s", min(_WINDOW_S, fields["every_s"] / 2))
    return fields
