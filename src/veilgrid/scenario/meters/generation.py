"""Derive the flows at the grid connection from a meter's consumption and generation."""

from dataclasses import dataclass, replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.gaps import estimate_gaps
from veilgrid.scenario.meters.model import MeterOptions, Quality
from veilgrid.scenario.meters.resampling import Series
from veilgrid.scenario.meters.settings import advise
from veilgrid.tables.diagnostics import Diagnostics, format_more_rows

STANDBY_KWH: Final = 1.0
_STANDBY_SHARE: Final = 0.05
"""A plant may draw ``STANDBY_KWH`` in a day, or this share of the generation of its best day."""


@dataclass(frozen=True)
class GenerationRules:
    """The rules for meters whose import or export follows from their generation.

    Attributes
    ----------
    days
        The local day of each interval, counted from zero.
    """

    horizon: Horizon
    options: MeterOptions
    diagnostics: Diagnostics
    days: NDArray[np.int64]

    def net_demand(self, load: Series, generation: Series) -> Series:
        """Return the consumption minus the generation."""
        generated = self._without_gaps(self._positive(generation), load)
        return _difference(load, generated)

    def import_and_export(
        self, load: Series, generation: Series, fed_in: Series
    ) -> tuple[Series, Series]:
        """Return the import and the export of a meter that has no series of its import."""
        generated = self._positive(generation)
        balance = _difference(load, _difference(generated, fed_in))
        # If the balance is negative, the consumption is not the total but the import itself.
        if np.nansum(balance.kwh.clip(max=0)) <= -0.01 * np.nansum(load.kwh):
            return load, fed_in
        is_gap = np.isnan(generated.kwh)
        generated = self._without_gaps(generated, load)
        enough = np.where(fed_in.kwh > generated.kwh, fed_in.kwh, generated.kwh)
        generated = replace(generated, kwh=np.where(is_gap, enough, generated.kwh))
        surplus = (generated.kwh - load.kwh).clip(min=0).round(12)
        fed_in = self._filled(fed_in, surplus, "the generation minus the consumption is used")
        balance = _difference(load, _difference(generated, fed_in))
        return replace(balance, kwh=balance.kwh.clip(min=0)), fed_in

    def _positive(self, generation: Series) -> Series:
        """Return the generation with a positive sum, and reject days that have the other sign.

        Single values may be negative, because an inverter draws a little at night.
        """
        kwh = generation.kwh * (-1 if np.nansum(generation.kwh) < 0 else 1)
        daily_kwh = np.bincount(self.days, np.nan_to_num(kwh))
        is_reversed = daily_kwh < -max(STANDBY_KWH, _STANDBY_SHARE * daily_kwh.max())
        if is_reversed.any() and generation.channel.settings.outliers != "keep":
            interval = int(np.nanargmin(np.where(self.days == is_reversed.argmax(), kwh, np.nan)))
            problem = (
                f"has another sign on {self.horizon.local_time(interval):%Y-%m-%d} than on the "
                "days with most of the generation"
            )
            advice = "give it the same sign in all rows and files; if the plant drew that energy, "
            advice += advise(generation.channel.file, 'outliers = "keep"')
            self.diagnostics.add_error(generation.location(interval), problem, advice)
        return replace(generation, kwh=kwh)

    def _without_gaps(self, generation: Series, load: Series) -> Series:
        """Estimate the generation where the consumption has a reading, which must not be lost."""
        # A plant may have been connected during the period.
        is_running = np.maximum.accumulate(~np.isnan(generation.kwh))
        estimate = estimate_gaps(generation.kwh, is_running, self.horizon)
        remedy = "its mean at that time of day is used, and 0 before its first reading"
        return self._filled(generation, np.where(np.isnan(load.kwh), np.nan, estimate), remedy)

    def _filled(self, series: Series, estimate: Floats, remedy: str) -> Series:
        is_gap = np.isnan(series.kwh) & ~np.isnan(estimate)
        if not (is_gap.any() and self.options.estimates_gaps):
            return series
        problem = f"has no reading, though the consumption has; {remedy}"
        more = format_more_rows(int(is_gap.sum()) - 1)
        self.diagnostics.add_warning(series.location(int(is_gap.argmax())), problem + more)
        quality = np.where(is_gap, Quality.ESTIMATED, series.quality).astype(np.uint8)
        return replace(series, kwh=np.where(is_gap, estimate, series.kwh), quality=quality)


def _difference(first: Series, second: Series) -> Series:
    quality = np.maximum(first.quality, second.quality)
    return replace(first, kwh=(first.kwh - second.kwh).round(12), quality=quality)
