"""Readings of many sources, one row each."""

from dataclasses import dataclass

from veilgrid.analytics.aggregate.query import Source


@dataclass(frozen=True, slots=True)
class Readings:
    """A file of readings.

    Attributes
    ----------
    sources, values : (source,)
        In the order of the file; a value is None where there is none.
    skipped
        Name and reason of rows that could not be used; empty unless they were to be skipped.
    regions : (source,)
        Feeder or gateway that each belongs to; empty where the file does not say.
    intervals : (source,), from 1
        Of a series; a source then has a row in each interval.
    """

    sources: tuple[Source, ...]
    values: tuple[float | None, ...]
    skipped: tuple[tuple[str, str], ...] = ()
    regions: tuple[str, ...] = ()
    intervals: tuple[int, ...] = ()
