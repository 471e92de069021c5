"""Leave a load table to the meter reader if it is a meter's export, or has members' feed-in."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, Final

import numpy as np

from veilgrid.errors import InputError
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.context import Context
from veilgrid.scenario.meters.doubts import find_in_and_out
from veilgrid.scenario.meters.model import Meter, MeterData, MeterOptions, UnclearFlow
from veilgrid.scenario.meters.reader import is_export, read_tables
from veilgrid.scenario.meters.settings import FileSettings, settings_of
from veilgrid.scenario.series.labels import Label, is_marked, meter_unit, parse_label
from veilgrid.scenario.series.resampling import first_instant
from veilgrid.scenario.series.settings import TableSettings
from veilgrid.scenario.sources.parts import Column, Extent, Part, Request, register_advice
from veilgrid.scenario.sources.table import SourceTable
from veilgrid.tables.diagnostics import Diagnostics
from veilgrid.tables.encoding import fold_name

_SAMPLE_ROWS: Final = 2000
_MINUTES_MAX: Final = 720


def warn_of_netting(
    where: str, drawn_kwh: Floats, fed_in_kwh: Floats, diagnostics: Diagnostics
) -> None:
    """Warn that a scenario has one net demand in each interval, if that loses energy."""
    netted_kwh = float(np.nansum(np.minimum(drawn_kwh, fed_in_kwh)))
    if netted_kwh >= 0.05:
        problem = (
            f"has import and export in the same intervals; {netted_kwh:.1f} kWh of each are "
            f"netted, {100 * netted_kwh / np.nansum(fed_in_kwh):.0f} % of the export"
        )
        advice = "costs are therefore lower than on the supplier's bill; shorter intervals net less"
        diagnostics.add_warning(where, problem, advice)


@dataclass(frozen=True, kw_only=True)
class ExportReader:
    """The meter reader, applied to the table of a source.

    Attributes
    ----------
    sections
        Those of the scenario's ``meters.toml``.
    plant_owners
        The folded names of the members whose generation is a device of the scenario.
    only_load
        True if a meter gives its total consumption, or else its import, and never its feed-in.
    """

    table: SourceTable
    request: Request
    sections: Sequence[Mapping[str, Any]]
    plant_owners: Collection[str]
    only_load: bool

    def is_export(self) -> bool:
        """Return whether the headers name the quantities of a meter, and not members."""
        table = self.table
        if table.named:
            return False
        head = replace(table.grid, rows=table.grid.rows[:_SAMPLE_ROWS])
        return is_export(head, self._settings(), self._options(), self.request.horizon)

    def has_directions(self) -> bool:
        """Return whether a header that is nobody's name states a direction.

        A planned day has no feed-in among its loads, so ``Huber Export GmbH`` is then a name.
        """
        labels = [label for label in self._labels() if label.role != "ignore"]
        if self.only_load:
            return any(label.role == "export" and is_marked(label.text) for label in labels)
        return any(label.role for label in labels) or bool(find_in_and_out(a.name for a in labels))

    def may_be_members(self) -> bool:
        """Return whether the headers can be names, although they may also be quantities."""
        labels = self._labels()
        if self.table.grid.layout.signature or self.table.keys or self.has_directions():
            return False
        default = self.table.source.unit or self.request.default_unit
        is_power = all((label.unit or default).casefold().endswith("w") for label in labels)
        return all(label.name and not label.role for label in labels) and (
            is_power or self.only_load
        )

    def read(self) -> MeterData:
        """Return the meters of the table, or raise an `InputError`."""
        table, horizon, own = self.table, self.request.horizon, Diagnostics()
        context = Context(
            options=self._options(),
            diagnostics=own,
            zone=horizon.zone,
            horizon=horizon,
            is_period_open=self.request.is_recording,
        )
        unit = meter_unit(self.request.default_unit)
        data = read_tables([table.grid, *table.further], unit, self._settings(), context)
        table.diagnostics.warnings += own.warnings
        return data

    def part(self, name: str, meter: Meter, data: MeterData, sign: float = 1.0) -> Part:
        """Return the load of a meter as the part of a member."""
        diagnostics, horizon = self.table.diagnostics, data.horizon
        is_net = False
        if self.only_load:
            kwh = meter.net_kwh if meter.directions == ("net",) else meter.import_kwh
            diagnostics.add_warning(meter.location(), f"is read as {name}")
            if meter.directions == ("export",):
                diagnostics.add_warning(meter.location(), "is feed-in, which is no load")
        else:
            line = replace(data, meters={name: replace(meter, name=name)}).describe()[0]
            diagnostics.add_warning(data.source, f"is read as {line}")
            if fold_name(name) in self.plant_owners and meter.load_kwh is not None:
                kwh = meter.load_kwh
            else:
                warn_of_netting(data.source, meter.import_kwh, meter.export_kwh, diagnostics)
                is_net = "export" in meter.directions or bool(np.nansum(meter.export_kwh))
                kwh = meter.net_kwh
        rows = np.flatnonzero(~np.isnan(kwh))
        start, step = first_instant(horizon), float(horizon.interval_minutes)
        values = kwh.round(9) / horizon.hours / 1000
        return Part(
            file=data.source,
            header_line=self.table.grid.header_line,
            lines=np.zeros(len(kwh), np.int32) if meter.lines is None else meter.lines,
            rows=rows,
            begins=start + step * rows,
            ends=start + step * (rows + 1),
            columns=[Column(name=name, header=meter.locations[1], values=values, sign=sign)],
            extent=Extent(start, start + horizon.minutes),
            is_metered=True,
            is_net=is_net,
            gap_advice=register_advice(self.table.source) if "register" in meter.reading else "",
        )

    def _labels(self) -> list[Label]:
        table = self.table
        headers = [h for position, h in table.numeric.items() if position not in table.named]
        return [parse_label(header, table.grid.layout) for header in headers]

    def _settings(self) -> FileSettings:
        """Return the keys of the source that the meter reader shares, and then ``meters.toml``."""
        grid, source = self.table.grid, self.table.source
        shared = {key.name: getattr(source, key.name) for key in fields(TableSettings)}
        ignored = [grid.header[position] for position in self.table.skipped]
        shared |= {"file": "*", "missing": "", "ignore": ignored}
        return settings_of([shared, *self.sections], grid.file, grid.header)

    def _options(self) -> MeterOptions:
        return MeterOptions(
            direction="net",
            names=self.table.matcher.schema.entity_columns,
            minutes_max=_MINUTES_MAX,
            allows_gaps=True,
            allows_mixed_registers=True,
            estimates_gaps=not self.only_load,
            only_load=self.only_load,
        )


def doubts_of(error: InputError) -> list[UnclearFlow]:
    """Return the errors about columns that would be wrong if they were read as plain loads."""
    return [finding for finding in error.findings if isinstance(finding, UnclearFlow)]
