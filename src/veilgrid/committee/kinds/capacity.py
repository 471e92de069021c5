"""The firm capacity of a fleet as a query of the committee service [analytics 5]."""

from collections.abc import Iterator
from typing import Final

import numpy as np

from veilgrid.analytics.query import Query
from veilgrid.committee.definition import SingleQueryFile
from veilgrid.committee.kinds.kind import QueryKind
from veilgrid.errors import Finding
from veilgrid.mpc.session.messages import CommitteeTerms


def _check_capacity(file: SingleQueryFile, where: str) -> Iterator[Finding]:
    from veilgrid.analytics.capacity.program import SCENARIO_COUNT_MAX

    if not 0.5 <= file.confidence <= 0.9999:
        yield Finding(f"{where}, key confidence", f"is {file.confidence:g}", "0.5 … 0.9999")
    if file.step is not None and not file.step > 0:
        yield Finding(f"{where}, key step", f"is {file.step:g}", "above 0")
    probabilities, count = file.chances, len(file.chances)
    if not 1 <= count <= SCENARIO_COUNT_MAX or count != len(file.scenarios):
        problem = f"has {count} numbers for {len(file.scenarios)} scenarios"
        yield Finding(f"{where}, key chances", problem, f"one each, at most {SCENARIO_COUNT_MAX}")
    elif min(probabilities) < 0 or abs(sum(probabilities) - 1) > 1e-9:
        yield Finding(
            f"{where}, key chances", f"add up to {sum(probabilities):g}", "they must sum to 1"
        )
    for source in file.source:
        are_probabilities = all(0 <= probability <= 1 for probability in source.failure)
        if len(source.failure) != count or not are_probabilities:
            advice = "give one probability for each scenario"
            yield Finding(f"{where}, {source.name[:40]}, key failure", "is invalid", advice)


def _build_capacity_query(file: SingleQueryFile, _terms: CommitteeTerms) -> Query:
    # Imported here, because only a capacity query needs these slow statistics modules.
    from veilgrid.analytics.capacity.fleet_query import Fleet, FleetCapacity
    from veilgrid.analytics.capacity.program import FailureModel

    bounds = np.array([(source.lower, source.upper) for source in file.source], np.float64)
    failure = np.array([source.failure for source in file.source], np.float64).T
    fleet = Fleet(
        tuple(source.name for source in file.source),
        np.maximum(bounds[:, 0], 0.0),  # A negative bound is for the source's other queries.
        bounds[:, 1],
        file.scenarios,
        FailureModel(np.array(file.chances, np.float64), failure),
        file.step or 0.0,
    )
    return FleetCapacity(fleet, file.confidence, file.minimum)


KIND: Final = QueryKind(
    ("hold_s", "scenarios", "chances", "step"), _check_capacity, _build_capacity_query
)
