"""Derive the flows at the grid connection from a meter's consumption and generation."""

from dataclasses import dataclass, replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.combining import Series
from veilgrid.scenario.meters.meaning.values import Profile
from veilgrid.scenario.meters.model import UnclearFlow
from veilgrid.scenario.meters.settings import advise
from veilgrid.tables.diagnostics import Diagnostics, format_more_rows

STANDBY_KWH: Final = 1.0
_STANDBY_SHARE: Final = 0.05
"""A plant may draw ``STANDBY_KWH`` in a day, or this share of the generation of its best day."""
_BALANCE_SHARE: Final = 0.1
"""A balance with a battery may miss this share of the consumption, as its losses do."""


@dataclass(frozen=True)
class GenerationRules:
    """The rules for meters whose import follows from their generation.

    Attributes
    ----------
    days
        The local day of each interval, counted from zero.
    """

    horizon: Horizon
    diagnostics: Diagnostics
    days: NDArray[np.int64]

    def with_battery(self, load: Series, charge: Series | None, discharge: Series | None) -> Series:
        """Return the consumption plus what a battery takes, minus what it gives."""
        for series, direction in ((charge, -1), (discharge, 1)):
            if series:  # A column of one direction may have either sign.
                sign = -1 if (np.nan_to_num(series.kwh) <= 0).all() else 1
                load = _difference(load, replace(series, kwh=direction * sign * series.kwh))
        return load

    def fed_in(self, load: Series, generation: Series, drawn: Series) -> Series:
        """Return the export of a meter that has no series of its export."""
        balance = _difference(drawn, self.net_demand(load, generation))
        if -np.nansum(balance.kwh.clip(max=0)) > _BALANCE_SHARE * np.nansum(np.abs(load.kwh)):
            self._reject_balance(load)
        return replace(balance, kwh=balance.kwh.clip(min=0))

    def _reject_balance(self, load: Series) -> None:
        problem = "does not add up with the generation and the other columns of its meter"
        advice = f"add the columns of any battery; if it is the import, {advise_import(load)}"
        self.diagnostics.errors.append(load.unclear(problem, advice, "import"))

    def net_demand(self, load: Series, generation: Series) -> Series:
        """Return the consumption minus the generation."""
        generated = _positive(generation)
        self._check_sign(generated)
        self._warn_of_gaps(generated, load)
        return _difference(load, generated)

    def drawn(
        self, load: Series, generation: Series, fed_in: Series, *, has_battery: bool
    ) -> Series:
        """Return the import of a meter that has no series of its import."""
        share = _BALANCE_SHARE if has_battery else 0.01

        def exceeds_load(kwh: Floats) -> bool:
            excess_kwh = np.nansum((kwh - fed_in.kwh - load.kwh).clip(min=0))
            return bool(excess_kwh >= share * np.nansum(np.abs(load.kwh)))

        generated = _positive(generation)
        # If more stays in the home than it consumes, that series is the import itself.
        is_import = exceeds_load(generated.kwh)
        if not (is_import and exceeds_load(np.abs(generated.kwh))):
            self._check_sign(generated)
        if is_import:
            if has_battery or not _profile(load).gives_way_to(_profile(fed_in)):
                self._reject_balance(load)
            return load
        if not has_battery:
            self._check_export(generated, fed_in, load)
        for series in (generated, fed_in):
            self._warn_of_gaps(series, load)
        balance = _difference(load, _difference(generated, fed_in))
        return replace(balance, kwh=balance.kwh.clip(min=0))

    def _check_sign(self, generated: Series) -> None:
        """Reject a day with more negative generation than an inverter's standby consumption."""
        if (interval := self._find_excess(-generated.kwh.clip(max=0), generated)) is not None:
            problem = (
                f"has another sign at {self.horizon.local_time(interval):%Y-%m-%d %H:%M} than "
                "most of the generation"
            )
            advice = "give it the same sign in all rows and files; if the plant drew that energy, "
            advice += advise(generated.channel.file, 'outliers = "keep"')
            self.diagnostics.errors.append(
                UnclearFlow(generated.location(interval), problem, advice)
            )

    def _check_export(self, generated: Series, fed_in: Series, load: Series) -> None:
        """Reject a day with more export than generation, which would be added to the import."""
        if (interval := self._find_excess(fed_in.kwh - generated.kwh, generated)) is not None:
            day, file = self.horizon.local_time(interval), generated.channel.file
            problem = f"has less generation than its meter has export on {day:%Y-%m-%d}"
            keep = advise(file, 'outliers = "keep"')
            advice = (
                'leave lost readings empty, without missing = "zero"; if the consumption is the '
                f"import, {advise_import(load)}; if a battery fed in that energy, {keep}"
            )
            self.diagnostics.errors.append(
                UnclearFlow(generated.location(interval), problem, advice)
            )

    def _find_excess(self, excess_kwh: Floats, generated: Series) -> int | None:
        """Return the worst interval of the first day whose sum is beyond standby consumption."""
        kwh = np.nan_to_num(excess_kwh)
        best_kwh = np.bincount(self.days, np.nan_to_num(generated.kwh).clip(min=0)).max()
        is_beyond = np.bincount(self.days, kwh) > max(STANDBY_KWH, _STANDBY_SHARE * best_kwh)
        if not is_beyond.any() or generated.channel.settings.outliers == "keep":
            return None
        return int(np.argmax(kwh * (self.days == is_beyond.argmax())))

    def _warn_of_gaps(self, series: Series, load: Series) -> None:
        """Report lost consumption. An empty cell may mean a sleeping inverter or a lost reading."""
        if (is_gap := np.isnan(series.kwh) & ~np.isnan(load.kwh)).any():
            problem = (
                f"has no reading, so the import cannot be derived from {load.channel.column}"
                f"{format_more_rows(int(is_gap.sum()) - 1)}"
            )
            setting = advise(series.channel.file, 'missing = "zero"')
            advice = f"if empty cells mean 0, {setting}; remove a column that is not measured"
            self.diagnostics.add_warning(series.location(int(is_gap.argmax())), problem, advice)


def advise_import(series: Series) -> str:
    """Return the remedy that makes a series the import."""
    return advise(series.channel.file, f'columns = {{ "{series.channel.key}" = "import" }}')


def _profile(series: Series) -> Profile:
    label = replace(series.channel.label, is_register=False)
    return Profile(series.channel.column, label, np.zeros(0, np.int64), series.kwh.copy)


def _positive(generation: Series) -> Series:
    """Return the generation with a positive sum; a file may give it either sign."""
    return replace(generation, kwh=generation.kwh * (-1 if np.nansum(generation.kwh) < 0 else 1))


def _difference(first: Series, second: Series) -> Series:
    quality = np.maximum(first.quality, second.quality)
    return replace(first, kwh=(first.kwh - second.kwh).round(12), quality=quality)
