"""A first scenario folder of one's own: small tables in kW and local times, to change by hand."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from veilgrid.tables.reader import csv_text

_Table = tuple[Sequence[str], Iterable[Sequence[object]]]
_BRANCH_COLUMNS: Final = (
    *("from_bus", "to_bus", "type", "length_km"),
    *("r_ohm", "x_ohm", "rating_a"),
)
_HOME: Final = (3, 2, 2, 2, 2, 3, 5, 8, 6, 5, 5, 6, 8, 6, 5, 5, 6, 9, 13, 14, 12, 9, 6, 4)
_SUN: Final = (0, 0, 0, 0, 0, 0, 3, 10, 22, 37, 51, 62, 68, 67, 60, 49, 35, 20, 8, 2, 0, 0, 0, 0)
_WIND: Final = (42, 45, 47, 44, 40, 36, 33, 30, 26, 24, 22, 21, 22, 24, 27, 30, 33, *[36] * 7)
_HEAT: Final = (*[20] * 5, 35, 40, 35, 25, *[15] * 8, 25, 30, 30, 25, 20, 20, 20)
_PRICE: Final = (
    *[25] * 5,
    26,
    30,
    34,
    33,
    28,
    23,
    19,
    17,
    17,
    19,
    24,
    29,
    35,
    39,
    40,
    36,
    32,
    29,
    27,
)
"""Shapes of a day by hour, in hundredths of a size."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Beginning:
    """What a folder is about; figures by hour are lists of 24.

    Attributes
    ----------
    lines
        Rows of branches.csv: from, to, type, km.
    types
        Names that fit here, for people.
    devices
        Rows of devices.csv.
    load_kw, available_kw, heat_kw
        By bus or device.
    """

    about: str
    base_kv: float
    lines: Sequence[tuple[str, str, str, object]]
    types: str
    columns: Sequence[str]
    devices: Sequence[Sequence[object]]
    load_kw: Mapping[str, Sequence[float]] = field(repr=False)
    available_kw: Mapping[str, Sequence[float]] = field(repr=False)
    heat_kw: Mapping[str, Sequence[float]] = field(repr=False)


def _times(shape: Sequence[int], size: float) -> list[float]:
    return [round(value * size / 100.0, 2) for value in shape]


_CABLE: Final = "NAYY 4x150 SE"
_HOMES: Final = tuple(f"home-{number}" for number in range(1, 7))
STREET: Final = Beginning(
    about="Six homes on one cable behind a transformer, with sun, batteries, a car, a heat pump",
    base_kv=0.4,
    lines=(
        ("grid", "station", "0.4 MVA 20/0.4 kV", ""),
        *(
            (one, other, _CABLE, 0.04)
            for one, other in zip(("station", *_HOMES), _HOMES, strict=False)
        ),
    ),
    types="NAYY 4x50 SE, NAYY 4x120 SE, NAYY 4x150 SE, 0.25 MVA 20/0.4 kV, 0.63 MVA 20/0.4 kV",
    columns=(
        *("p_max_kw", "charge_max_kw", "discharge_max_kw", "energy_max_kwh", "energy_initial_kwh"),
        *("energy_final_min_kwh", "charge_efficiency", "discharge_efficiency"),
        *("energy_required_kwh", "window_start", "window_end", "cop"),
    ),
    devices=(
        ("roof-1", "home-1", "pv", 8),
        ("roof-4", "home-4", "pv", 10),
        ("roof-6", "home-6", "pv", 6),
        ("battery-1", "home-1", "battery", "", 5, 5, 10, 3, 3, 0.95, 0.95),
        ("battery-6", "home-6", "battery", "", 4, 4, 8, 2, 2, 0.95, 0.95),
        ("car-3", "home-3", "ev_charger", "", 11, "", "", "", "", 0.92, "", 14, "17:00", "24:00"),
        ("heating-5", "home-5", "heat_pump", 3, "", "", 6, 3, 3, "", "", "", "", "", 3.5),
    ),
    load_kw={home: _times(_HOME, 8 + 2 * (at % 3)) for at, home in enumerate(_HOMES)},
    available_kw={"roof-1": _times(_SUN, 8), "roof-4": _times(_SUN, 10), "roof-6": _times(_SUN, 6)},
    heat_kw={"heating-5": _times(_HEAT, 10)},
)
_VILLAGES: Final = ("mill", "harbour", "school", "farm", "quarry")
_LINE: Final = "NA2XS2Y 1x150 RM/25 12/20 kV"
FEEDER: Final = Beginning(
    about="Five places on a cable of 20 kV, with a solar park, wind, a battery and an engine",
    base_kv=20.0,
    lines=(
        ("grid", "substation", "25 MVA 110/20 kV", ""),
        ("substation", "mill", _LINE, 2.5),
        ("mill", "harbour", _LINE, 3),
        ("harbour", "school", _LINE, 1.8),
        ("mill", "farm", _LINE, 4),
        ("farm", "quarry", _LINE, 2.2),
    ),
    types="NA2XS2Y 1x95 RM/25 12/20 kV, 94-AL1/15-ST1A 20.0, 40 MVA 110/20 kV",
    columns=(
        *("p_max_kw", "charge_max_kw", "discharge_max_kw", "energy_max_kwh", "energy_initial_kwh"),
        *("energy_final_min_kwh", "charge_efficiency", "discharge_efficiency"),
        *("cost_linear", "cost_quadratic"),
    ),
    devices=(
        ("solar-park", "farm", "pv", 3000),
        ("wind-harbour", "harbour", "wind", 2000),
        ("battery-mill", "mill", "battery", "", 1000, 1000, 2000, 500, 500, 0.95, 0.95),
        ("engine-quarry", "quarry", "generator", 800, "", "", "", "", "", "", "", 0.22, 0.0001),
    ),
    load_kw={name: _times(_HOME, 4000 + 1500 * at) for at, name in enumerate(_VILLAGES)},
    available_kw={"solar-park": _times(_SUN, 3000), "wind-harbour": _times(_WIND, 2000)},
    heat_kw={},
)
BEGINNINGS: Final = {"street": STREET, "feeder": FEEDER}

_SETTINGS: Final = """\
# What the tables beside this file are about. Lines that begin with # are for people.

name = "{name}"
description = "{about}"

start = "{day} 00:00"        # the day to plan
time_zone = "{time_zone}"  # whose clocks start and the tables follow
interval_minutes = 60             # plan in hours; 15 for quarter hours, the tables may stay

currency = "EUR"
price_unit = "EUR/kWh"            # of tariff.csv and of costs in devices.csv

base_kv = {base_kv}                   # nominal voltage of the cables, kV
voltage_min_pu = 0.9              # all places keep 0.9 to 1.1 times their nominal voltage
voltage_max_pu = 1.1
load_power_factor = 0.95          # of the loads: tells their reactive power
"""
_README: Final = """\
# {name}

{about}. To plan the day:

    veilgrid run {folder} --out {folder}-results

Then open {folder}-results/report.html. Change what you like here, and plan again.

| file | a row is |
|---|---|
| scenario.toml | a setting: which day, which currency |
| buses.csv | a place |
| branches.csv | a cable or transformer |
| devices.csv | a battery, car, heat pump, solar roof or the like |
| load_p_kw.csv | an hour, with what each customer uses |
| available_kw.csv | an hour, with what sun and wind can give |
{heat}| tariff.csv | an hour, with the prices |

- **Another customer** needs a row in buses.csv, one in branches.csv and a column in load_p_kw.csv.
- **Types** for branches.csv: {types}; or any other of pandapower's library.
- **Your own readings and prices** may have dates beside the times, quarter hours and units behind
  the names, `home-1 (W)` for example. They may be saved as .xlsx: leave one file of each name.
- A mistake is told with file, row and cure. Nothing is planned until all are mended.
"""
_HEAT_ROW: Final = "| heat_kw.csv | an hour, with the heat that each heat pump has to make |\n"
_COMMENTS: Final = {
    "buses.csv": (
        "Places. A customer has a column in load_p_kw.csv and a junction has none.",
        "The one of kind slack is where the grid above begins.",
    ),
    "branches.csv": (
        "Cables and transformers from the grid above outwards. No rings.",
        "A cable has a type and its length or else r_ohm and x_ohm and rating_a in ampere.",
    ),
    "devices.csv": (
        "What can be planned. A cell that a kind does not need stays empty.",
        "kind: pv wind generator battery ev_charger heat_pump flexible_load inverter",
        "A car is there from window_start to window_end and then has energy_required_kwh more.",
    ),
    "load_p_kw.csv": (
        "What each customer uses on average in the hour from that time on. Without the devices.",
    ),
    "available_kw.csv": ("What sun and wind can give. A column for each pv and wind.",),
    "heat_kw.csv": ("Heat that each heat pump has to make.",),
    "tariff.csv": ("Prices for a kWh from the grid above and for one that goes there.",),
}
"""Lines above the tables; without commas and semicolons, which spreadsheets would split."""


def files_of(
    beginning: Beginning, *, name: str, folder: str, day: str, time_zone: str
) -> dict[str, str]:
    """Return the text of each file of a new folder; ``day`` is its date, e.g. ``2026-05-04``."""
    buses = dict.fromkeys(end for line in beginning.lines for end in line[:2])
    first = beginning.lines[0][0]
    kinds = {bus: "customer" if bus in beginning.load_kw else "junction" for bus in buses}
    about = {"name": name, "about": beginning.about}
    tables = {
        "buses.csv": (("bus", "kind"), (kinds | {first: "slack"}).items()),
        "branches.csv": _filled(_BRANCH_COLUMNS, beginning.lines),
        "devices.csv": _filled(("device", "bus", "kind", *beginning.columns), beginning.devices),
        "load_p_kw.csv": _hours(beginning.load_kw),
        "available_kw.csv": _hours(beginning.available_kw),
        "tariff.csv": _hours({"buy": _times(_PRICE, 1), "sell": [0.08] * 24}),
    }
    if beginning.heat_kw:
        tables["heat_kw.csv"] = _hours(beginning.heat_kw)
    settings = _SETTINGS.format(**about, day=day, time_zone=time_zone, base_kv=beginning.base_kv)
    readme = _README.format(
        **about,
        folder=folder,
        types=beginning.types,
        heat=_HEAT_ROW if beginning.heat_kw else "",
    )
    return {"README.md": readme, "scenario.toml": settings} | {
        file: "".join(f"# {line}\n" for line in _COMMENTS[file]) + csv_text(*table)
        for file, table in tables.items()
    }


def _filled(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> _Table:
    """Let every row have as many cells as the header."""
    return columns, [[*row, *[""] * (len(columns) - len(row))] for row in rows]


def _hours(columns: Mapping[str, Sequence[float]]) -> _Table:
    rows = zip(*columns.values(), strict=True)
    return ("time", *columns), [(f"{hour:02}:00", *row) for hour, row in enumerate(rows)]
