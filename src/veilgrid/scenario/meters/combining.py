"""Put channels on the intervals of a horizon, and combine those of one meter and role."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.channels import Channel
from veilgrid.scenario.meters.model import Quality, UnclearFlow
from veilgrid.scenario.meters.settings import advise
from veilgrid.scenario.series.resampling import Overlap
from veilgrid.scenario.series.settings import Unclear
from veilgrid.scenario.series.times import format_instant
from veilgrid.tables.diagnostics import Diagnostics, format_more_rows


@dataclass(frozen=True, slots=True)
class Series:
    """Energies by interval, with their quality and their rows in the file of ``channel``."""

    channel: Channel
    kwh: Floats = field(repr=False)
    quality: NDArray[np.uint8] = field(repr=False)
    lines: NDArray[np.int32] = field(repr=False)

    def location(self, interval: int | None = None) -> str:
        """Name the column, or the cell of an interval, for a message."""
        line = 0 if interval is None else int(self.lines[interval])
        row = f" row {line}," if line else ""
        return f"{self.channel.file}{row} column {self.channel.column}"

    def unclear(
        self, problem: str, advice: str, role: str, kind: type[Unclear] = UnclearFlow
    ) -> Unclear:
        """Return an error about the series that the proposed ``role`` would remove."""
        proposal = {"columns": {self.channel.key: role}}
        return kind(self.location(), problem, advice, self.channel.file, proposal)

    def filled_from(self, other: "Series") -> "Series":
        """Take the missing and the estimated intervals from a series that has better ones."""
        is_better = other.quality < self.quality
        is_same_file = other.channel.file == self.channel.file
        return Series(
            self.channel,
            np.where(is_better, other.kwh, self.kwh),
            np.where(is_better, other.quality, self.quality),
            np.where(is_better, other.lines * is_same_file, self.lines),
        )


def resample(channel: Channel, horizon: Horizon, diagnostics: Diagnostics) -> Series:
    """Add up shorter rows, and spread longer ones evenly.

    A partly covered interval is marked as missing, but still has the energy of its rows.
    """
    overlap, step = Overlap(channel.begins, channel.ends, horizon), horizon.interval_minutes
    rows, lengths = overlap.used, overlap.lengths
    kwh = channel.kwh[rows]
    is_known = ~np.isnan(kwh)
    is_long = is_known & (lengths > step) & (kwh != 0)
    energy = overlap.means(np.nan_to_num(kwh * (step / lengths)))
    if (lengths != step).any() or not overlap.is_even:
        energy = energy.round(12)
    quality = (overlap.minutes @ (is_long | channel.is_estimated[rows]) > 0).astype(np.uint8)
    quality[~overlap.covers(is_known)] = Quality.MISSING
    if is_long.any():
        first = int(is_long.argmax())
        where = f"{channel.file} row {channel.lines[rows[first]]}, column {channel.column}"
        problem = (
            f"covers {lengths[first]:g} minutes, so its energy is spread evenly over "
            f"intervals of {step} minutes{format_more_rows(int(is_long.sum()) - 1)}"
        )
        diagnostics.add_warning(where, problem)
    return Series(channel, energy, quality, overlap.first_lines(channel.lines[rows]))


def combine(channels: Sequence[Channel], horizon: Horizon, diagnostics: Diagnostics) -> Series:
    """Join the channels of one meter and role: add up the parts, and merge the files."""
    by_source: dict[tuple[bool, str, int], list[Series]] = {}
    for index, channel in enumerate(channels):
        key = channel.label.is_residual, channel.file, -1 if channel.label.part else index
        by_source.setdefault(key, []).append(resample(channel, horizon, diagnostics))
    result, *others = (
        _without_fragments(_add_parts(by_source[key]), diagnostics) for key in sorted(by_source)
    )
    for other in others:
        if other.channel.label.is_residual == result.channel.label.is_residual:
            _check_agreement(result, other, horizon, diagnostics)
        else:
            other = replace(
                other, quality=np.where(np.isnan(result.kwh), other.quality, 255).astype(np.uint8)
            )
        result = result.filled_from(other)
    return result


def _add_parts(parts: Sequence[Series]) -> Series:
    """Add tariff registers or phases. One that is often empty has no energy at those times."""
    if len(parts) == 1:
        return parts[0]
    kwh, quality = np.array([part.kwh for part in parts]), np.array([p.quality for p in parts])
    is_empty = quality == Quality.MISSING
    has_any = ~is_empty.all(axis=0)
    if is_empty[:, has_any].any(axis=0).sum() > 0.5 * has_any.sum():
        quality[is_empty & has_any] = Quality.MEASURED
    lines = np.max([part.lines for part in parts], axis=0)
    return Series(parts[0].channel, kwh.sum(axis=0).round(12), quality.max(axis=0), lines)


def _without_fragments(series: Series, diagnostics: Diagnostics) -> Series:
    """Report the energy in missing intervals, and clear it unless absent readings are zero."""
    is_missing = series.quality == Quality.MISSING
    is_fragment = is_missing & (series.kwh != 0)
    if series.channel.settings.missing == "zero":
        series.quality[is_fragment] = Quality.ESTIMATED
        is_missing &= ~is_fragment
    elif is_fragment.any():
        problem = (
            f"is not used because it covers only a part of an interval"
            f"{format_more_rows(int(is_fragment.sum()) - 1)}, with "
            f"{np.abs(series.kwh[is_fragment]).sum():.6g} kWh in all"
        )
        advice = "if the rest is zero, " + advise(series.channel.file, 'missing = "zero"')
        diagnostics.add_warning(series.location(int(is_fragment.argmax())), problem, advice)
    series.kwh[is_missing] = np.nan
    return series


def _check_agreement(
    first: Series, second: Series, horizon: Horizon, diagnostics: Diagnostics
) -> None:
    """Reject two files that give different readings of the same quality for one interval."""
    differing = np.flatnonzero(
        (np.abs(first.kwh - second.kwh) > 1e-6) & (first.quality == second.quality)
    )
    if len(differing):
        interval, file = int(differing[0]), second.channel.file
        when = format_instant(horizon.local_time(interval).timestamp() / 60, horizon.zone)
        problem = (
            f"is {second.kwh[interval]:g} kWh at {when}, but another reading of the same meter, in "
            f"{first.location(interval)}, is {first.kwh[interval]:g} kWh"
            f"{format_more_rows(len(differing) - 1)}"
        )
        advice = f"""remove the older file; if the meters differ, {advise(file, 'name = "..."')}"""
        diagnostics.add_error(second.location(interval), problem, advice)
