"""What has been read of a scenario folder so far; the readers of its files share it."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Branch, Bus, Floats
from veilgrid.scenario.discovery import File
from veilgrid.scenario.resample import ROW_COLUMNS, Placed, placed, read_values
from veilgrid.tables.reader import TOTALS, Notes, Row, Table, Wanted, number, read_table
from veilgrid.tables.units import stem_and_unit, unit_of

_UNITS: Final = {"mw": "{}W", "mvar": "{}var", "mva": "{}VA", "mwh": "{}Wh", "mvarh": "{}varh"}
"""Units of the format, and how the scenario's own are called where it states ``kW`` or ``W``."""
_TIMES: Final = {
    "interval": (
        "period",
        "hour",
        "quarter",
        "slot",
        "mtu",
        "stunde",
        "viertelstunde",
        "intervall",
    ),
    "date": ("day", "datum", "tag", "fecha", "delivery day"),
    "time": (
        *("timestamp", "datetime", "date time", "start", "start time", "begin", "from", "utc"),
        *("local time", "valid from", "mtu (cet/cest)", "mtu (utc)", "delivery start"),
        *("zeit", "uhrzeit", "zeitstempel", "zeitpunkt", "datum uhrzeit", "datum zeit", "von"),
        *("beginn", "datum von", "date von", "anfang"),
    ),
    "end": ("end time", "to", "until", "valid to", "ende", "bis", "datum bis", "date bis"),
}
"""What people and programs call the columns that say which interval a row is."""
_PRICES: Final = {
    "buy": (
        *("price", "buy price", "import", "import price", "purchase price", "energy price"),
        *("day-ahead price", "spot price", "bezug", "bezugspreis", "arbeitspreis", "strompreis"),
    ),
    "sell": (
        *("sell price", "export", "export price", "feed-in", "feed-in price", "feed-in tariff"),
        *("einspeisung", "einspeisepreis", "einspeisevergütung"),
    ),
}
"""What they call the columns of a tariff."""


@dataclass
class PartialScenario:
    """What has been read so far; ``None`` where a part is not usable.

    ``is_best_effort`` lets devices want more than they can get.
    """

    files: Mapping[str, File]
    notes: Notes = field(default_factory=Notes)
    is_best_effort: bool = False
    settings: dict[str, Any] = field(default_factory=dict)
    horizon: Horizon | None = None
    buses: list[Bus] | None = None
    bus_lines: dict[str, int] = field(default_factory=dict)
    branches: list[tuple[int, Branch]] | None = None
    branch_rows: dict[int, Row] = field(default_factory=dict)
    devices: list[tuple[Row, dict[str, Any]]] = field(default_factory=list)
    devices_table: Table | None = None
    series: dict[str, dict[str, Floats]] = field(default_factory=dict)
    places: dict[str, Placed] = field(default_factory=dict)

    def table(
        self, file: str, required: Sequence[str], optional: Sequence[str] = ()
    ) -> Table | None:
        """Read a table that lists things; its figures come in the units of the format."""
        if file not in self.files:
            return None
        known = () if file == "branches.csv" else (*required, *optional)  # lines are not in kW
        written = {column: self._stated(column) for column in known}
        wanted = Wanted(
            required=required,
            optional=optional,
            written={column: unit for column, unit in written.items() if unit},
            also={"bus": ("member",)} if "bus" in required else {},
            currency=self.settings.get("currency", ""),
        )
        return read_table(self.files[file].name, self.files[file].data, wanted, self.notes)

    def member_names(self, file: str) -> list[str]:
        """Return the names of the numeric columns of a table by interval, without their units."""
        own, notes = self.files[file], Notes()
        wanted = Wanted(required=(), optional=ROW_COLUMNS, also=_TIMES)
        table = read_table(own.name, own.data, wanted, notes)
        if table is None:
            return []
        names = [
            stem_and_unit(column)[0]
            for column in table.header
            if column not in ROW_COLUMNS and not TOTALS.fullmatch(column)
            if any(not number(row.cells[column].replace(",", "."))[1] for row in table.rows[:100])
        ]
        if not names:
            self.notes.fault(own.name, "has no column of numbers", "give every member a column")
        return list(dict.fromkeys(names))

    def _stated(self, column: str) -> str:
        """Return the unit that the settings state for a column of the format; empty if none."""
        power, price = self.settings.get("power_unit", ""), self.settings.get("price_unit", "")
        prefix = power.lower().partition("w")[0] if power else ""
        last = column.rpartition("_")[2]
        if power and last in _UNITS:
            return _UNITS[last].format(prefix)
        if price and column in ("buy", "sell", "cost_linear", "import_fee", "export_fee"):
            return str(price)
        if price and column == "cost_quadratic":
            return f"{price}/{prefix or 'M'}W"
        return ""

    def by_interval(
        self,
        file: str,
        names: Sequence[str],
        unit: str = "",
        required: Sequence[str] = (),
        optional: Sequence[str] = (),
    ) -> Table | None:
        """Read a table with a row an interval, whose ``names`` are handed out in ``unit``."""
        if file not in self.files:
            return None
        own, horizon = self.files[file], self.horizon
        written = {column: self._stated(column) for column in (*required, *optional)}
        if unit:
            written["*"] = self._series_unit(own, unit)
        wanted = Wanted(
            required=required,
            optional=[*optional, *(column for column in ROW_COLUMNS if column not in names)],
            names=names,
            unit=unit,
            written={column: text for column, text in written.items() if text},
            also={
                column: [one for one in also if one not in names]
                for column, also in (_TIMES | (_PRICES if "buy" in required else {})).items()
            },
            hours=horizon.hours if horizon else 1.0,
            currency=self.settings.get("currency", ""),
        )
        table = read_table(own.name, own.data, wanted, self.notes)
        if table is None or horizon is None:
            return table
        is_held = not unit or "/" in unit  # Prices hold until the next one.
        where = placed(table, horizon, self.notes, is_held=is_held)
        if where is None:
            return table
        self.places[own.name] = where
        if where.minutes == horizon.interval_minutes:
            return table
        # What a row holds as energy is so much power over the row's own length.
        wanted = replace(wanted, hours=where.minutes / 60.0)
        return read_table(own.name, own.data, wanted, Notes())

    def _series_unit(self, own: File, unit: str) -> str:
        """Return the unit of the figures in a file: its name says it, or the settings do."""
        if "/" in unit:
            return str(self.settings.get("price_unit", ""))
        stated = str(self.settings.get("power_unit", ""))
        if unit == "Mvar":
            stated = stated.lower().replace("w", "var")
        if not stated and not own.unit:
            advice = "end the name with it, as load_p_kw.csv, or say power_unit in scenario.toml"
            self.notes.fault(own.name, "says no unit", advice)
        is_formats_own = unit_of(own.unit) == unit_of(unit)
        return stated if stated and is_formats_own else own.unit or stated

    def values(
        self,
        table: Table,
        columns: Sequence[str],
        rule: Callable[[float], str] = lambda value: "",  # noqa: ARG005 - no rule by default
    ) -> Floats | None:
        """Read columns of a table by interval, (column, interval); see :func:`read_values`."""
        return read_values(table, self.places.get(table.file), columns, self.notes, rule)

    def at(self, file: str, interval: int, column: str) -> str:
        """Name the cell of an interval as findings do."""
        name = self.files[file].name
        return f"{name} row {self.places[name].lines[interval]}, column {column}"
