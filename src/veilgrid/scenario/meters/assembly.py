"""Make a meter from its channels: decide the directions, and check the readings."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters import faults
from veilgrid.scenario.meters.channels import POWER_MIN_KW, UNIT_ADVICE, Channel
from veilgrid.scenario.meters.combining import Series, combine
from veilgrid.scenario.meters.generation import STANDBY_KWH, GenerationRules, advise_import
from veilgrid.scenario.meters.model import Meter, MeterOptions, Quality, UnclearFlow
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.series.labels import name_of_file
from veilgrid.scenario.series.settings import Unclear
from veilgrid.scenario.series.times import DAY, wall_times
from veilgrid.tables.diagnostics import Diagnostics, format_more_rows
from veilgrid.tables.encoding import fold_name

SUBSTATION: Final = "substation"
_MAIN_METER: Final = re.compile(
    r"(main|grid|netz|haupt|summen|gesamt|total|sum|community|pcc|hausanschluss|netzanschluss|trafo|"
    r"transformer|building)(meter|zähler|zaehler|connection|total)?"
)
_VARYING: Final = re.compile(r"\([\d.,]+ kWh\)|\d+[-./]\d\d[-./]\d{2,4}( \d\d:[\d:]+)?")
_HOUSEHOLD_KW: Final = (POWER_MIN_KW, 50.0)
"""A meter whose average power lies outside this range gets a warning."""


@dataclass
class Assembler:
    """The builder of the meters on one horizon."""

    horizon: Horizon
    options: MeterOptions
    diagnostics: Diagnostics

    def __post_init__(self) -> None:
        """Find the local day and hour of each interval."""
        horizon = self.horizon
        start = horizon.local_time(0).timestamp() / 60
        begins = start + horizon.interval_minutes * np.arange(
            horizon.interval_count, dtype=np.float64
        )
        days, minutes = np.array(np.divmod(wall_times(begins, horizon.zone), DAY), np.int64)
        self._hours = minutes // 60
        self._generation = GenerationRules(horizon, self.diagnostics, days - days.min())

    def build(self, name: str, channels: Sequence[Channel]) -> Meter:
        """Return the meter that has these channels. Errors go to the diagnostics."""
        by_role: dict[str, list[Channel]] = {}
        for channel in channels:
            by_role.setdefault(self._role(channel, channels), []).append(channel)
        read = {role: combine(own, self.horizon, self.diagnostics) for role, own in by_role.items()}
        self._check_empty_export(read)
        series = {role: self._checked(own, name) for role, own in read.items()}
        generation, load = series.get("generation"), series.get("consumption")
        if self.options.other_files:  # Read as net demand, it would erase another file's feed-in.
            for drawn_series in filter(None, (series.get("import"), load)):
                if (is_negative := drawn_series.kwh < 0).any():
                    self._reject_sign(drawn_series, is_negative)
        is_load_known = load is not None and ("import" in series or generation is not None)
        flows = self._flows(series) or self._without_flows(series)
        if len(flows) == 2:
            flows = self._completed(flows)
        first = next(iter(flows.values()))
        quality = np.max([own.quality for own in flows.values()], axis=0)
        zero = np.where(quality == Quality.MISSING, np.nan, 0.0)
        if "net" in flows:
            drawn, fed_in = (np.maximum(sign * first.kwh, 0.0) + 0.0 for sign in (1, -1))
        else:
            drawn, fed_in = (
                zero + flows[role].kwh if role in flows else zero for role in ("import", "export")
            )
        if first.channel.settings.outliers != "keep":
            self._mark_dead_spans(first, drawn + fed_in, quality, is_plant=not np.nansum(drawn))
        labels = [channel.label for channel in channels]
        aliases = [label.identifier for label in labels]
        aliases += [
            c.label.text if c.is_table else name_of_file(c.file) * (not c.label.name)
            for c in channels
        ]
        aliases += [channel.header_name for channel in channels]
        units = [f"{label.unit}{' register' * label.is_register}" for label in labels]
        return Meter(
            name=name,
            import_kwh=drawn,
            export_kwh=fed_in,
            quality=quality,
            directions=tuple(flows),
            aliases=tuple(alias for alias in dict.fromkeys(aliases) if alias not in ("", name)),
            metering_points=tuple(sorted({label.identifier for label in labels} - {""})),
            owner=labels[0].owner,
            is_named=any(label.name not in ("", label.identifier) for label in labels),
            generation_kwh=np.abs(generation.kwh) if generation else None,
            load_kwh=load.kwh if load and is_load_known else None,
            files=tuple(dict.fromkeys(channel.file for channel in channels)),
            reading=" and ".join(dict.fromkeys(units)),
            read_as=_describe_reading(by_role),
            locations=(first.channel.file, first.channel.column),
            lines=first.lines,
        )

    def _role(self, channel: Channel, siblings: Sequence[Channel]) -> str:
        """Apply the option for the direction to a channel whose file leaves it open."""
        roles = {other.label.role for other in siblings if other.file == channel.file}
        is_named = channel.label.name not in ("", channel.label.identifier)
        is_plant = roles == {"generation"}
        is_open = roles == {""} or (
            is_plant and (not is_named or self.options.direction == "export")
        )
        if (
            is_open
            and self.options.direction
            and not (channel.is_table and self.options.direction == "export" and roles == {""})
        ):
            return self.options.direction
        # Where files are read one at a time, another one may hold the rest of the meter.
        if is_plant and is_named and not self.options.other_files:
            if rest := [c for c in siblings if c.label.role not in ("generation", "export")]:
                exports = [c.kwh for c in siblings if c.label.role == "export"]
                if np.nansum(channel.kwh) < 0 or any(np.isfinite(kwh).any() for kwh in exports):
                    return channel.label.role
                self.diagnostics.add_error(
                    f"{channel.file} column {channel.column}",
                    f"is generation, but {rest[0].file} has the rest of its meter",
                    "put both into one table; or, if all of it is fed in, call it export there",
                )
            problem = f"is the only series of {channel.label.name}, so it is read as feed-in"
            self.diagnostics.add_warning(f"{channel.file} column {channel.column}", problem)
            return "export"
        return channel.label.role

    def _check_empty_export(self, series: Mapping[str, Series]) -> None:
        """Reject negative generation beside an export whose cells are all empty and mean zero."""
        fed_in, generation = series.get("export"), series.get("generation")
        if not (fed_in and generation and fed_in.channel.is_empty_zero):
            return
        if np.isnan(fed_in.kwh).all() and np.nansum(generation.kwh) < -STANDBY_KWH:
            column = fed_in.channel.column
            problem = f"is negative like feed-in, but the empty cells of {column} count as 0"
            advice = f"if it is the feed-in, remove {column}; if nothing was fed in, write 0 there"
            self.diagnostics.errors.append(UnclearFlow(generation.location(), problem, advice))

    def _checked(self, series: Series, name: str) -> Series:
        """Reject impossible readings, drop glitches, and apply the rule for empty cells."""
        channel, hours = series.channel, self.horizon.hours
        power_kw, limit_kw = series.kwh / hours, self.options.power_max_kw
        drops_outliers = self.options.estimates_gaps and channel.settings.outliers != "keep"
        is_glitch = faults.find_glitches(power_kw) & drops_outliers
        too_large = np.flatnonzero(
            (np.abs(power_kw) > limit_kw) & ~(is_glitch & channel.label.is_register)
        )
        if len(too_large) and name.casefold() != SUBSTATION:
            first = int(too_large[0])
            problem = (
                f"is read as {series.kwh[first]:g} kWh, an average of {abs(power_kw[first]):g} kW, "
                f"but at most {limit_kw:g} kW is plausible{format_more_rows(len(too_large) - 1)}"
            )
            advice = (
                f"if the numbers are not in {channel.label.unit}, replace that unit: "
                f"{UNIT_ADVICE}, or state this column's unit in the header, as in {name} [Wh]"
            )
            self.diagnostics.add_error(series.location(first), problem, advice)
        if channel.is_empty_zero:
            series = self._with_zeros(series)
        if is_glitch.any():
            first = int(is_glitch.argmax())
            more = format_more_rows(int(is_glitch.sum()) - 1)
            problem = (
                f"is {series.kwh[first]:g} kWh, an average of {abs(power_kw[first]):.0f} kW and "
                f"far above its other readings, so it counts as missing{more}"
            )
            advice = "correct it; if it is true, " + advise(channel.file, 'outliers = "keep"')
            self.diagnostics.add_warning(series.location(first), problem, advice)
            series.kwh[is_glitch], series.quality[is_glitch] = np.nan, Quality.MISSING
        return series

    def _with_zeros(self, series: Series) -> Series:
        """Count empty cells as zero. Those between two readings are marked as estimated."""
        is_empty = np.isnan(series.kwh)
        if is_empty.any():
            file = series.channel.file
            advice = "to have them estimated, " + advise(file, 'missing = "estimate"')
            self.diagnostics.add_warning(file, "has empty cells, which count as 0", advice)
        is_inside = np.maximum.accumulate(~is_empty) & np.maximum.accumulate(~is_empty[::-1])[::-1]
        quality = np.where(is_empty, is_inside, series.quality).astype(np.uint8)
        return replace(series, kwh=np.nan_to_num(series.kwh), quality=quality)

    def _flows(self, series: Mapping[str, Series]) -> dict[str, Series]:
        """Return the import, the export or both, or else the net demand."""
        drawn, fed_in = series.get("import"), series.get("export")
        load, generation = series.get("consumption"), series.get("generation")
        plain = series.get("net") or series.get("")
        is_net = plain and (plain.channel.label.role or self.options.direction) == "net"
        is_in_doubt = is_net or (self.options.other_files and len(series) == 1)
        has_export = fed_in and not np.isnan(fed_in.kwh).all()
        has_battery = "charge" in series or "discharge" in series
        is_in_doubt = is_in_doubt or has_battery
        if generation and not has_export and np.nansum(generation.kwh) < 0 and not is_in_doubt:
            problem, advice = (
                "is negative, so it is read as feed-in",
                "reverse its sign if it is not",
            )
            self.diagnostics.add_warning(generation.location(), problem, advice)
            fed_in, generation = generation, None
        fed_in = fed_in and self._without_sign(fed_in)
        if plain and (drawn or load or ("net" in series and fed_in)):
            self._leave_out(plain, is_needless=bool(fed_in and (drawn or load)))
            plain = None
        if load and generation and has_battery:
            load = self._generation.with_battery(
                load, series.get("charge"), series.get("discharge")
            )
            if not (drawn or fed_in):
                return {"net": self._generation.net_demand(load, generation)}
        elif has_battery and not drawn:
            return {}
        if load and generation and drawn and not fed_in:
            fed_in = self._generation.fed_in(load, generation, drawn)
        if generation and not fed_in:
            if drawn or not (load := load or plain):
                problem = "is generation, of which only a part may have been fed in"
                self._reject_direction(generation, problem)
                return {"export": generation}
            return {"net": self._net_demand(load, generation)}
        if load and generation and fed_in and not drawn:
            drawn = self._generation.drawn(load, generation, fed_in, has_battery=has_battery)
        elif plain and generation and not (is_net or self.options.direction == "import"):
            self.diagnostics.errors.append(
                plain.unclear(
                    "may be the import or the total consumption",
                    f"if it is the import, {advise_import(plain)}; if it is the total, "
                    "call it consumption; if it is the balance, remove the export",
                    "import",
                )
            )
        return self._stated_flows(drawn, fed_in, load, plain)

    def _stated_flows(
        self, drawn: Series | None, fed_in: Series | None, load: Series | None, plain: Series | None
    ) -> dict[str, Series]:
        """Check the flows. Without an import, the consumption or a plain series stands for it."""
        if drawn is None and (drawn := load or plain):
            self._check_not_solar(drawn, is_alone=not fed_in)
        if drawn and not fed_in and (drawn is plain or (drawn.kwh < 0).any()):
            self._check_import(drawn, is_net=True, is_stated=drawn is not plain)
            return {"net": drawn}
        if drawn:
            self._check_import(drawn, is_net=False, is_stated=True)
        flows = {"import": drawn, "export": fed_in}
        return {role: own for role, own in flows.items() if own}

    def _without_flows(self, series: Mapping[str, Series]) -> dict[str, Series]:
        """Reject a meter with a battery whose balance is incomplete."""
        battery = series.get("charge") or series["discharge"]
        problem = "belongs to a battery, whose balance needs the consumption and the generation"
        advice = "add those columns, or the import and the export"
        self.diagnostics.errors.append(battery.unclear(problem, advice, "ignore"))
        return {"net": battery}

    def _leave_out(self, plain: Series, *, is_needless: bool) -> None:
        if is_needless:
            problem = "is not read, because the import and the export are"
            self.diagnostics.add_warning(plain.location(), problem)
        else:
            problem = "may be the import, the export or their balance"
            self._reject_direction(plain, problem, "ignore")

    def _net_demand(self, demand: Series, generation: Series) -> Series:
        """Subtract a meter's generation, unless its other column is the net demand already."""
        role, column = demand.channel.label.role, generation.channel.column
        if (role or self.options.direction) == "net":
            problem = f"is not read, because {demand.channel.column} is the net demand"
            self.diagnostics.add_warning(generation.location(), problem)
            return demand
        # Loggers derive consumption from two meters, so it can be slightly negative.
        noise_kwh = 0.01 * np.nansum(np.abs(demand.kwh)) if role else 0.0
        if np.nansum(demand.kwh.clip(max=0)) < -noise_kwh:
            problem = f"is negative, so {column} may have been subtracted already"
            advice = f"if so, {_direction_setting(demand, 'net')}; otherwise correct it"
            place = demand.location(int(np.nanargmin(demand.kwh)))
            error = demand.unclear(problem, advice, "net", Unclear)
            self.diagnostics.errors.append(replace(error, where=place))
        problem = f"minus {column} is read as the net demand"
        self.diagnostics.add_warning(demand.location(), problem)
        return self._generation.net_demand(demand, generation)

    def _check_import(self, series: Series, *, is_net: bool, is_stated: bool) -> None:
        """Report an import that is only a remainder, or that has negative values."""
        if series.channel.label.is_residual:
            problem = "is only what remains after a community's energy has been allocated"
            self.diagnostics.add_warning(series.location(), problem, "prefer the total consumption")
        if is_net and is_stated and not (series.kwh > 0).any():
            self._reject_direction(series, "is marked as consumption, but is never positive")
        elif is_net and is_stated:
            problem = "has negative values, which are read as feed-in"
            self.diagnostics.add_warning(series.location(int(np.nanargmin(series.kwh))), problem)
        elif not is_net and (series.kwh < 0).any():
            self._reject_sign(series, series.kwh < 0)

    def _completed(self, flows: Mapping[str, Series]) -> dict[str, Series]:
        """Fill one direction where only the other has a reading, which must not be lost."""
        is_known = {role: ~np.isnan(series.kwh) for role, series in flows.items()}
        has_any = is_known["import"] | is_known["export"]
        is_exclusive = (is_known["import"] & is_known["export"]).sum() < 0.5 * min(
            map(np.count_nonzero, is_known.values())
        )
        completed = {}
        for role, series in flows.items():
            known = is_known[role]
            is_gap = has_any & ~known
            kwh, quality = np.where(is_gap, 0.0, series.kwh), np.where(is_gap, 0, series.quality)
            if role == "export":  # A plant may have been connected during the period.
                is_gap &= np.maximum.accumulate(known)
            if is_gap.any() and not is_exclusive:
                sums, counts = (
                    np.bincount(self._hours, w, 24) for w in (np.nan_to_num(series.kwh), known)
                )
                kwh[is_gap], quality[is_gap] = (
                    (sums / counts.clip(min=1))[self._hours[is_gap]],
                    Quality.ESTIMATED,
                )
                problem = (
                    "has no reading, though the other direction has; its mean at that hour is used"
                )
                more = format_more_rows(int(is_gap.sum()) - 1)
                self.diagnostics.add_warning(series.location(int(is_gap.argmax())), problem + more)
            elif (has_any & ~known).any():
                problem = "counts as 0 where only the other direction has a reading"
                self.diagnostics.add_warning(series.location(), problem)
            completed[role] = replace(series, kwh=kwh, quality=quality.astype(np.uint8))
        return completed

    def _without_sign(self, series: Series) -> Series:
        """Return a feed-in as positive numbers, whichever sign the file gives it."""
        signs = sorted((series.kwh < 0, series.kwh > 0), key=np.count_nonzero)
        if signs[0].any():
            self._reject_sign(series, signs[0])
        return replace(series, kwh=np.abs(series.kwh))

    def _reject_sign(self, series: Series, is_odd: NDArray[np.bool_]) -> None:
        problem = "has another sign than the rest of a column that counts one direction"
        advice = "correct it; if the column is import minus export, " + _direction_setting(
            series, "net"
        )
        more = format_more_rows(int(is_odd.sum()) - 1)
        error = series.unclear(problem + more, advice, "net", Unclear)
        self.diagnostics.errors.append(replace(error, where=series.location(int(is_odd.argmax()))))

    def _reject_direction(self, series: Series, problem: str, role: str = "export") -> None:
        channel, setting = series.channel, _direction_setting(series, "export")
        advice = f'if it is the feed-in, {setting}; otherwise "import" or "net"'
        if channel.is_table:
            advice = f"add import or export to the header; or, {advice}"
        elif channel.label.role in ("", "generation"):
            advice = f"pass --direction; or, {advice}"
        is_signed = (series.kwh < 0).any() and (series.kwh > 0).any()
        role = "net" if is_signed and channel.label.role != "generation" else role
        self.diagnostics.errors.append(series.unclear(problem, advice, role, Unclear))

    def _check_not_solar(self, series: Series, *, is_alone: bool) -> None:
        """Reject a series without a clear direction that looks like feed-in, and warn of others."""
        channel = series.channel
        if (
            channel.label.role == "net"
            or channel.label.is_declared
            or self.options.direction
            or not is_alone
            or (series.kwh < 0).any()
        ):
            return
        days = min(channel.ends[-1] - channel.begins[0], self.horizon.minutes) / DAY
        measured = np.where(series.quality == Quality.MEASURED, series.kwh, np.nan)
        is_solar = any(faults.looks_solar(kwh, self._hours) for kwh in (series.kwh, measured))
        if days >= (3 if channel.is_table else 1) and is_solar:
            problem = "is zero at night and peaks at noon, like feed-in, but is not marked as such"
            self._reject_direction(series, problem)
        elif (
            not (channel.label.role or channel.is_table)
            and channel.label.name in ("", channel.label.identifier)
            and np.nansum(series.kwh)
        ):
            if faults.lacks_daily_rhythm(measured, self._hours, self.horizon.hours):
                problem = "states no direction, and has no daily rhythm, like wind or water power"
                self._reject_direction(series, problem)
                return
            problem = "states no direction and is read as consumption"
            self.diagnostics.add_warning(
                series.location(),
                problem,
                "if it is feed-in, " + _direction_setting(series, "export"),
            )

    def _mark_dead_spans(
        self, series: Series, activity: Floats, quality: NDArray[np.uint8], *, is_plant: bool
    ) -> None:
        if series.channel.is_empty_zero:
            return
        is_dead = faults.find_dead_spans(activity, self.horizon.hours, is_plant=is_plant)
        if is_dead.any():
            first = int(is_dead.argmax())
            start, hours = self.horizon.local_time(first), is_dead.sum() * self.horizon.hours
            problem = (
                f"stays at {activity[first]:g} kWh from {start:%Y-%m-%d %H:%M} on, for {hours:g} "
                "hours in all, as a dead sensor does"
            )
            advice = "empty the cells if they are wrong; if they are true, " + advise(
                series.channel.file, 'outliers = "keep"'
            )
            self.diagnostics.add_warning(series.location(first), problem, advice)
            quality[is_dead] = Quality.SUSPECT


def _direction_setting(series: Series, direction: str) -> str:
    return advise(series.channel.file, f'columns = {{ "{series.channel.key}" = "{direction}" }}')


def _describe_reading(by_role: Mapping[str, Sequence[Channel]]) -> dict[str, str]:
    """Return the columns of each role and the meaning of the times, without dates and totals."""
    described = {}
    for role, channels in by_role.items():
        keys = {_VARYING.sub("", c.key).strip() for c in channels}
        described[role or "net"] = " + ".join(sorted(keys))
    edges = {channel.edge for channels in by_role.values() for channel in channels}
    return described | {"times": " and ".join(sorted(edges))}


def find_main_meters(
    meters: Mapping[str, Meter],
    settings: Mapping[str, FileSettings],
    options: MeterOptions,
    diagnostics: Diagnostics,
) -> list[str]:
    """Return the meters that are the sum of the others, and reject those that may be."""
    known = {fold_name(name) for name in (*options.names, SUBSTATION)}
    candidates = {name: meter for name, meter in meters.items() if fold_name(name) != SUBSTATION}
    if len(candidates) < 3:
        return []
    total = np.zeros(len(next(iter(meters.values())).quality))
    for meter in candidates.values():
        total += np.nan_to_num(meter.net_kwh)
    main = []
    for name, meter in candidates.items():
        file, column = meter.locations
        if fold_name(name) in known or column in settings[name].columns or not meter.has_readings:
            continue
        net = np.nan_to_num(meter.net_kwh)
        size, difference = np.abs(net).sum(), np.abs(total - 2 * net).sum()
        is_named = _MAIN_METER.fullmatch(fold_name(name))
        is_sum = difference < 0.005 * size and len(np.unique(net)) > 10
        advice = (
            f"to compare the others with it, call it {SUBSTATION}; if it is a member's, "
            + advise(file, f'columns = {{ "{column}" = "net" }}')
        )
        if is_named and difference < 0.15 * size:
            main.append(name)
            problem = "is not read because it is the sum of the other meters"
            diagnostics.add_warning(meter.location(), problem, advice)
        elif is_sum and len(candidates) > 3:
            problem = "is the sum of the other meters, as a main meter is"
            proposal = {"columns": {column: "ignore"}}
            diagnostics.errors.append(Unclear(meter.location(), problem, advice, file, proposal))
        elif is_sum or is_named:
            problem = "may be a main meter, but is read as a member's"
            diagnostics.add_warning(meter.location(), problem, advice)
    return main


def warn_of_unusual_size(
    meters: Sequence[Meter], source: str, hours: float, diagnostics: Diagnostics
) -> None:
    """Warn of meters that are far larger or smaller than a household's; once if most are."""
    means_kw = {
        meter.name: float(np.nanmean(meter.import_kwh + meter.export_kwh)) / hours
        for meter in meters
        if np.nansum(meter.import_kwh + meter.export_kwh) and meter.name.casefold() != SUBSTATION
    }
    low, high = _HOUSEHOLD_KW
    typical_kw = float(np.median(list(means_kw.values()) or [low]))
    if not low <= typical_kw <= high:
        problem = f"gives the median meter an average power of {typical_kw:.3g} kW"
        diagnostics.add_warning(source, problem, "check that the unit is right")
        return
    for meter in meters:
        if not low <= means_kw.get(meter.name, low) <= high:
            problem = (
                f"has an average power of {means_kw[meter.name]:.3g} kW, while the median meter "
                f"has {typical_kw:.3g} kW"
            )
            advice = f"if it has another unit, state that in the header, as in {meter.name} [Wh]"
            diagnostics.add_warning(meter.location(), problem, advice)
