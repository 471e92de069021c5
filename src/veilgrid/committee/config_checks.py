"""Validation of ``committee.toml``, which reports all errors at once."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np

from veilgrid.analytics.reputation.weights import TIERS
from veilgrid.committee.config import (
    CAPACITY,
    FORMAT,
    MARKET,
    CommitteeFile,
    QuestionsFile,
    QuestionTable,
    SourceEntry,
    questions_of,
)
from veilgrid.committee.queries import DAY_S
from veilgrid.errors import ConfigError, Finding, InputError

_KEYS: Final = {
    CAPACITY: ("scenarios", "chances", "step"),
    MARKET: ("price_lower", "price_upper", "price_step", "rule"),
}
"""Keys that only one function has."""
_OF_AGGREGATES: Final = ("level", "trim", "rating", "epsilon", "delta", "learns")
_EVEN: Final = ("sum", "mean", "variance")
_NAME: Final = re.compile("[A-Za-z0-9][A-Za-z0-9_-]{0,39}")


def check_committee(file: CommitteeFile | QuestionsFile, where: str) -> None:
    """Raise :class:`ConfigError` with a list of all invalid settings."""
    findings = []
    if file.format != FORMAT:
        problem = f"is {file.format}; this version of veilgrid reads {FORMAT}"
        findings.append(Finding(f"{where}, key format", problem, "make the folder anew"))
    if isinstance(file, QuestionsFile):
        findings += _names_that_do_not_fit(file, where)
    for name, query in questions_of(file).items():
        findings += _asked_wrongly(query, f"{where}, question {name}" if name else where)
    findings += _sources_that_do_not_fit(file.source, where)
    if findings:
        raise ConfigError(findings)


def _names_that_do_not_fit(file: QuestionsFile, where: str) -> Iterator[Finding]:
    if not file.question:
        yield Finding(f"{where}, key question", "has no entry")
    names = [query.name for query in file.question]
    known = {entry.name for entry in file.source}
    for query in file.question:
        here = f"{where}, question {query.name[:40]}"
        if not _NAME.fullmatch(query.name):
            advice = "at most 40 letters, digits, - and _"
            yield Finding(f"{here}, key name", f"is {query.name[:80]!r}", advice)
        if names.count(query.name) > 1:
            yield Finding(here, "stands there twice")
        for tier in sorted(set(query.tiers) - set(TIERS)):
            yield Finding(f"{here}, key tiers", f"has {tier!r}", f"one of {', '.join(TIERS)}")
        for name in sorted(set(query.sources) - known):
            yield Finding(f"{here}, key sources", f"has {name[:80]!r}, which is no source")


def _asked_wrongly(file: CommitteeFile, where: str) -> Iterator[Finding]:
    if not 1 <= file.every_s <= DAY_S or DAY_S % max(file.every_s, 1):
        problem = f"is {file.every_s}"
        yield Finding(
            f"{where}, key every_s", problem, "whole seconds that divide a day, 1 … 86400"
        )
    if not 0 < file.window_s <= file.every_s:
        problem = f"is {file.window_s:g} with intervals of {file.every_s} s"
        yield Finding(f"{where}, key window_s", problem, "above 0, at most the interval")
    if file.hold_s is not None and not 4 * file.every_s <= file.hold_s <= DAY_S:
        problem = f"is {file.hold_s} with intervals of {file.every_s} s"
        yield Finding(f"{where}, key hold_s", problem, "four intervals at least, a day at most")
    if len(file.source) < max(file.minimum, 2):
        problem = f"{len(file.source)} sources, at least {max(file.minimum, 2)} are needed"
        yield Finding(f"{where}, key source", problem)
    for key in QuestionTable.__struct_fields__:
        if getattr(file, key) and not is_for(key, file.function):
            yield Finding(f"{where}, key {key}", f"is not for {file.function}", "leave it out")
    if file.function == CAPACITY:
        yield from _fleet_that_does_not_fit(file, where)
    elif file.function == MARKET:
        yield from _prices_that_do_not_fit(file, where)
    else:
        yield from _figure_that_is_not_offered(file, where)


def is_for(key: str, function: str) -> bool:
    """Return whether a key of a query applies to a function."""
    if key == "hold_s":
        return function != MARKET  # The pad of an order hides one award.
    if key in _OF_AGGREGATES:
        return function not in _KEYS
    return all(key not in keys or function == own for own, keys in _KEYS.items())


def _figure_that_is_not_offered(file: CommitteeFile, where: str) -> Iterator[Finding]:
    if file.rating is not None and not file.rating > 0:
        yield Finding(f"{where}, key rating", f"is {file.rating:g}, must be above 0")
    if file.on_request and file.epsilon is not None:
        problem = "is not offered with epsilon: noise is planned for the intervals of a day"
        yield Finding(f"{where}, key on_request", problem, "leave one out")
    if file.learns and file.epsilon is not None:
        yield Finding(f"{where}, key learns", "is not offered with epsilon", "leave one out")
    if file.learns and file.function in _EVEN:
        problem = f"all sources weigh the same in a {file.function}"
        yield Finding(f"{where}, key learns", problem, "ask for weighted-mean or trimmed-mean")
    try:
        file.question()
    except InputError as error:
        for finding in error.findings:
            here = f"{where}, key {finding.where.removeprefix('--')}"
            yield Finding(here, finding.problem, finding.advice)


def _fleet_that_does_not_fit(file: CommitteeFile, where: str) -> Iterator[Finding]:
    from veilgrid.analytics.capacity.program import SCENARIO_COUNT_MAX

    if not 0.5 <= file.confidence <= 0.9999:
        yield Finding(f"{where}, key confidence", f"is {file.confidence:g}", "0.5 … 0.9999")
    if file.step is not None and not file.step > 0:
        yield Finding(f"{where}, key step", f"is {file.step:g}", "above 0")
    chances, count = file.chances, len(file.chances)
    if not 1 <= count <= SCENARIO_COUNT_MAX or count != len(file.scenarios):
        problem = f"has {count} numbers for {len(file.scenarios)} scenarios"
        yield Finding(f"{where}, key chances", problem, f"one each, at most {SCENARIO_COUNT_MAX}")
    elif min(chances) < 0 or abs(sum(chances) - 1) > 1e-9:
        yield Finding(f"{where}, key chances", f"add up to {sum(chances):g}", "they are 1 in all")
    for source in file.source:
        is_probable = all(0 <= chance <= 1 for chance in source.failure)
        if len(source.failure) != count or not is_probable:
            advice = "a probability of each scenario"
            yield Finding(f"{where}, {source.name[:40]}, key failure", "does not fit", advice)


def _prices_that_do_not_fit(file: CommitteeFile, where: str) -> Iterator[Finding]:
    lower, upper, step = file.price_lower or 0.0, file.price_upper, file.price_step
    for key, value in (("price_upper", upper), ("price_step", step)):
        if value is None:
            yield Finding(f"{where}, key {key}", "is missing")
    if upper is not None and not upper > lower:
        problem = f"is {upper:g}, the lowest price is {lower:g}"
        yield Finding(f"{where}, key price_upper", problem, "above that")
    if step is not None and not step > 0:
        yield Finding(f"{where}, key price_step", f"is {step:g}", "above 0")


def _sources_that_do_not_fit(sources: Sequence[SourceEntry], where: str) -> Iterator[Finding]:
    seen: set[str] = set()
    for number, source in enumerate(sources, 1):
        here = f"{where}, source {number} ({source.name[:40]})"
        if source.name in seen:
            yield Finding(here, "stands there twice")
        if source.tier not in TIERS:
            yield Finding(f"{here}, key tier", f"is {source.tier!r}", f"one of {', '.join(TIERS)}")
        if not np.isfinite([source.lower, source.upper]).all() or source.lower > source.upper:
            problem = f"lower bound {source.lower:g}, upper bound {source.upper:g}"
            yield Finding(here, problem, "both are numbers, the lower one first")
        seen.add(source.name)
