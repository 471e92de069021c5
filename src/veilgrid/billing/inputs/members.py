"""Read the table of members: their meters, days, shares and own conditions.

A row assigns one meter to a member for a span of days. A member has several rows if it has several
meters, or if its conditions change.
"""

import math
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time, timedelta
from itertools import pairwise
from typing import Any, Final, NamedTuple

import numpy as np

from veilgrid.billing.inputs.rate_columns import RATE_NAMES, find_columns, read_rates
from veilgrid.billing.readings import raise_errors
from veilgrid.billing.sharing import SharingKey
from veilgrid.billing.terms import Assignment, Member
from veilgrid.errors import InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import (
    Diagnostics,
    Row,
    Table,
    TableSchema,
    check_unknown_columns,
    parse_number,
    parse_quantity,
    read_table,
)
from veilgrid.tables.units import stem_and_unit

_BASIC_NAMES: Final = {
    "member": ("name", "site", "bus", "participant", "mitglied"),
    "share": ("shares", "weight", "key", "anteil"),
    "start": ("joins", "joined", "from", "first day", "eintritt", "einzug", "move in"),
    "end": ("leaves", "left", "to", "until", "last day", "austritt", "auszug", "move out"),
}
_CONTRACT_NAMES: Final = {
    **RATE_NAMES,
    "price": (*RATE_NAMES["price"], "price", "preis"),
    "meter": ("meter", "meter id", "meter number", "metering point", "zähler", "zählpunkt"),
    "role": ("role", "rolle"),
}
_LOCAL_NAMES: Final = {
    "part": ("part of meter", "meter part", "share of meter", "zähleranteil"),
    "prepaid": (
        "prepaid",
        "advance",
        "advance payment",
        "advance payments",
        "vorauszahlung",
        "akonto",
    ),
}
"""The columns that a deployment does not read.

Its table is public, and each member submits the readings of its own meters.
"""
_IS_PRODUCER: Final = {
    **dict.fromkeys(("producer", "plant", "erzeuger"), True),
    **dict.fromkeys(("consumer", "prosumer", "verbraucher"), False),
}


@dataclass(frozen=True)
class Contracts:
    """What the table of members says about one period.

    Attributes
    ----------
    members, share_total
        The fields of `BillingTerms`. Whoever is not a member in the period is left out.
    meters
        The names of all meters in the table, including those of other periods.
    is_producer
        Whether a meter is a pure producer, by meter, where the table states its role.
    absent
        The members that have rows, but none in the period.
    has_shares
        Whether the table states shares.
    whole_share
        The share that stands for the whole feed-in, even if all of it is given out; ``None`` if the
        shares are relative weights.
    advance_cents
        The advance payments of each member, if the table has such a column.
    columns
        The names of the columns of prices, fees and rates that the table has.
    """

    members: tuple[Member, ...]
    share_total: float | None = None
    meters: tuple[str, ...] = ()
    is_producer: Mapping[str, bool] = field(default_factory=dict)
    absent: tuple[str, ...] = ()
    has_shares: bool = False
    whole_share: float | None = None
    advance_cents: Mapping[str, int] = field(default_factory=dict)
    columns: tuple[str, ...] = ()


class _Entry(NamedTuple):
    line: int
    member: str
    assignment: Assignment
    membership_fee: float | None
    prepaid: float | None = None


def read_contracts(
    file: InputFile,
    horizon: Horizon,
    key: SharingKey,
    diagnostics: Diagnostics,
    currency: str = "EUR",
    *,
    is_local: bool = False,
) -> Contracts:
    """Read the table of members for one period.

    ``is_local`` is true if whoever bills has all readings, so that the table need not be public.

    Raises
    ------
    InputError
        With all errors in the table.
    """
    table = _member_table(file, ("member",), ("share", "start", "end"), diagnostics)
    names = _CONTRACT_NAMES | _LOCAL_NAMES if is_local else _CONTRACT_NAMES
    headers = find_columns(table, names, diagnostics)
    others = tuple(header for header in table.header if header not in headers.values())
    check_unknown_columns(replace(table, header=others), tuple(_BASIC_NAMES), diagnostics)
    rates = {
        role: read_rates(table, role, header, currency, diagnostics)
        for role, header in headers.items()
        if role in RATE_NAMES or role in _LOCAL_NAMES
    }
    entries, roles = [], {}
    for index, row in enumerate(table.rows):
        name, share = _name_and_share(table, row, diagnostics)
        meter = row.cells.get(headers.get("meter", ""), "") or name
        own: dict[str, Any] = {role: column[index] for role, column in rates.items()}
        fee = own.pop("membership_fee", None)
        prepaid = own.pop("prepaid", None)
        for fraction in ("factor", "part"):
            if own.get(fraction) == 1:
                del own[fraction]
        if "share" not in table.header and own.get("part") is not None:
            share = own["part"]  # Equal shares are those of whole meters.
        assignment = Assignment(meter, *_span(table, row, horizon, diagnostics), share, **own)
        entries.append(_Entry(row.line, name, assignment, fee, prepaid))
        if role := row.cells.get(headers.get("role", ""), ""):
            if fold_name(role) not in _IS_PRODUCER:
                where = table.cell_location(row.line, headers["role"])
                diagnostics.add_warning(where, f"is {role!r} and is ignored", "write producer")
            else:
                roles[meter] = _IS_PRODUCER[fold_name(role)]
    if is_local:
        _warn_of_spellings(entries, file.name, diagnostics)
    billed = [entry for entry in entries if entry.assignment.first < entry.assignment.end]
    _check_overlaps(billed, file.name, diagnostics)
    raise_errors(diagnostics)
    by_member: dict[str, list[_Entry]] = {entry.member: [] for entry in entries}
    for entry in billed:
        by_member[entry.member].append(entry)
    absent = tuple(name for name, own_entries in by_member.items() if not own_entries)
    for name in absent:
        diagnostics.add_warning(file.name, f"{name} is not a member in this period")
    members = [_member(own, file.name, diagnostics) for own in by_member.values() if own]
    whole, total = _share_total(file, table, [e.assignment for e in billed], key, diagnostics)
    advances = _advance_cents(billed, file.name, diagnostics) if "prepaid" in rates else {}
    raise_errors(diagnostics)
    meters = tuple(dict.fromkeys(entry.assignment.meter for entry in entries))
    return Contracts(
        members=tuple(members),
        share_total=total,
        meters=meters,
        is_producer=roles,
        absent=absent,
        has_shares="share" in table.header,
        whole_share=whole,
        advance_cents=advances,
        columns=tuple(f"{names[role][0]} of --members" for role in rates),
    )


def _warn_of_spellings(entries: Sequence[_Entry], file: str, diagnostics: Diagnostics) -> None:
    first_names: dict[str, str] = {}
    for entry in entries:
        first = first_names.setdefault(fold_name(entry.member), entry.member)
        if first != entry.member:
            problem = f"bills {entry.member} and {first} as two members"
            advice = "if they are one, spell the name alike in all rows"
            diagnostics.add_warning(f"{file} row {entry.line}", problem, advice)


def _advance_cents(
    entries: Sequence[_Entry], file: str, diagnostics: Diagnostics
) -> dict[str, int]:
    cents = dict.fromkeys((entry.member for entry in entries), 0)
    for entry in entries:
        if entry.prepaid and cents[entry.member]:
            problem = f"gives {entry.member} a second advance payment in this period"
            diagnostics.add_error(f"{file} row {entry.line}", problem, "state their sum in one row")
        cents[entry.member] += round(100 * (entry.prepaid or 0.0))
    return cents


def check_meters_on_all_days(file: InputFile, horizon: Horizon, buses: Collection[str]) -> None:
    """Reject a table that would give a meter to two members in any period, however far ahead.

    ``buses`` are those that are billed for the meter of their own name unless they have a row.

    Raises
    ------
    InputError
        With all such rows.
    """
    diagnostics, entries = Diagnostics(), []
    table = _member_table(file, ("member",), ("share", "start", "end"), diagnostics)
    column = find_columns(table, _CONTRACT_NAMES, diagnostics).get("meter", "")
    members = {row.cells["member"] for row in table.rows}
    unlisted = {fold_name(bus): bus for bus in buses if bus not in members}
    for row in table.rows:
        member = row.cells["member"]
        meter = fold_name(row.cells.get(column, "") or member)
        first = _boundary(table, row, "start", horizon, diagnostics, default=-sys.maxsize)
        end = _boundary(table, row, "end", horizon, diagnostics, default=sys.maxsize)
        entries += [_Entry(row.line, member, Assignment(meter, first, end, 0), None)] * (
            first < end
        )
        if meter in unlisted and meter != fold_name(member):
            diagnostics.add_error(
                table.cell_location(row.line, column),
                f"gives {member} the meter of the bus {unlisted[meter]}, which has no row",
                "name the meter by its metering point, or add a row for that bus",
            )
    _check_overlaps(entries, file.name, diagnostics)
    raise_errors(diagnostics)


def listed_names(file: InputFile) -> list[str]:
    """Return the names of all members and meters in the table; none if it cannot be read."""
    diagnostics = Diagnostics()
    try:
        table = _member_table(file, ("member",), ("share", "start", "end"), diagnostics)
    except InputError:
        return []
    columns = ("member", find_columns(table, _CONTRACT_NAMES, diagnostics).get("meter", "member"))
    return list(dict.fromkeys(row.cells[c] for row in table.rows for c in columns if row.cells[c]))


def has_times_of_day(file: InputFile) -> bool:
    """Return whether a row may start or end at another time than the local midnight."""
    if not file.data:
        return False
    table = _member_table(file, ("member",), ("share", "start", "end"), Diagnostics())
    texts = (text for row in table.rows for c in ("start", "end") if (text := row.cells.get(c)))
    moments = (moment for text in texts for moment in parse_time(text, date.min) if moment)
    return any(moment.tzinfo or moment.time() != time.min for moment in moments)


def read_shares(file: InputFile, diagnostics: Diagnostics) -> dict[str, float]:
    """Read a table that has only the columns ``member`` and ``share``.

    Raises
    ------
    InputError
        With all errors in the table.
    """
    table, shares = _member_table(file, ("member", "share"), (), diagnostics), dict[str, float]()
    check_unknown_columns(table, ("member", "share"), diagnostics)
    for row in table.rows:
        name, share = _name_and_share(table, row, diagnostics)
        if name in shares:
            where = table.cell_location(row.line, "member")
            diagnostics.add_error(where, f"repeats {name}", "give each member one row")
        shares[name] = share
    raise_errors(diagnostics)
    return shares


def _member_table(
    file: InputFile, required: tuple[str, ...], optional: tuple[str, ...], diagnostics: Diagnostics
) -> Table:
    synonyms = {column: _BASIC_NAMES[column] for column in (*required, *optional)}
    schema = TableSchema(
        required=required, optional=optional, text_columns=("member",), aliases=synonyms
    )
    table = read_table(file.name, file.data, schema, diagnostics)
    if table is None:
        raise InputError(diagnostics.errors)
    return table


def _name_and_share(table: Table, row: Row, diagnostics: Diagnostics) -> tuple[str, float]:
    name = row.cells["member"]
    if not name:
        diagnostics.add_error(table.cell_location(row.line, "member"), "is empty", "name a member")
    share, problem = parse_number(row.cells.get("share", "1"))
    if problem or not 0 <= share <= 1e9:
        problem = problem or f"is {share:g}, but must be between 0 and 1e9"
        diagnostics.add_error(
            table.cell_location(row.line, "share"), problem, "write 0 for no share"
        )
    return name, share


def _span(table: Table, row: Row, horizon: Horizon, diagnostics: Diagnostics) -> tuple[int, int]:
    """Return the intervals ``first <= t < end`` of a row that lie within the period."""
    count = horizon.interval_count
    first = _boundary(table, row, "start", horizon, diagnostics, default=0)
    end = _boundary(table, row, "end", horizon, diagnostics, default=max(count, first))
    if end < first and row.cells.get("start"):
        where = table.cell_location(row.line, "end")
        diagnostics.add_error(where, "is before the start of the membership")
    first, end = np.clip([first, end], 0, count).tolist()
    return first, max(first, end)


def _boundary(
    table: Table, row: Row, column: str, horizon: Horizon, diagnostics: Diagnostics, *, default: int
) -> int:
    """Return the interval at which a membership starts or ends. A last day is included."""
    text = row.cells.get(column, "")
    if not text:
        return default
    candidates = set(parse_time(text, date.min)) - {None}
    moment = candidates.pop() if len(candidates) == 1 else None
    if moment is None or moment.year == date.min.year:
        problem = f"is {text!r}, which is not one definite date"
        diagnostics.add_error(
            table.cell_location(row.line, column), problem, "write it as 2026-06-15"
        )
        return default
    if column == "end" and f"{moment:%H%M}" == "0000" and "24:00" not in text and "T" not in text:
        moment += timedelta(days=1)
    moment = (moment if moment.tzinfo else moment.replace(tzinfo=horizon.zone)).astimezone(UTC)
    elapsed = moment - datetime.fromisoformat(horizon.start)
    return math.ceil(elapsed / timedelta(minutes=horizon.interval_minutes))


def _check_overlaps(entries: Sequence[_Entry], file: str, diagnostics: Diagnostics) -> None:
    """Reject a meter that two rows bill at the same time, unless two members have parts of it."""
    shared = {entry.assignment.meter for entry in entries if entry.assignment.part is not None}

    def owner(entry: _Entry) -> tuple[str, str]:
        meter = entry.assignment.meter
        return meter, entry.member if meter in shared else ""

    ordered = sorted(entries, key=lambda e: (owner(e), e.assignment.first, e.line))
    for earlier, later in pairwise(ordered):
        if owner(later) == owner(earlier) and later.assignment.first < earlier.assignment.end:
            diagnostics.add_error(
                f"{file} row {later.line}",
                f"repeats {later.assignment.meter} on days that row {earlier.line} covers",
                "end the earlier row on the day before, or name another meter in the column meter; "
                "if members share it, `veilgrid bill` takes a column part of meter",
            )
    for meter in sorted(shared):
        rows = [entry.assignment for entry in entries if entry.assignment.meter == meter]
        times = {row.first for row in rows} | {row.end for row in rows}
        active = (
            [1.0 if r.part is None else r.part for r in rows if r.first <= t < r.end] for t in times
        )
        sums = [round(100 * math.fsum(parts), 4) for parts in active if parts]
        if max(sums) > 100:
            problem = f"gives out {max(sums):g} % of the meter {meter}"
            diagnostics.add_error(file, problem, "make its parts add up to 100 % on every day")
        elif min(sums) < 100:
            problem = f"gives out only {min(sums):g} % of the meter {meter}; the rest is not billed"
            diagnostics.add_warning(file, problem)


def _member(entries: Sequence[_Entry], file: str, diagnostics: Diagnostics) -> Member:
    name = entries[0].member
    assignments = tuple(sorted((e.assignment for e in entries), key=lambda a: (a.meter, a.first)))
    fees = {entry.membership_fee for entry in entries} - {None}
    if len(fees) > 1:
        diagnostics.add_error(
            f"{file} row {entries[-1].line}",
            f"gives {name} a second membership fee in this period",
            "state one fee for each member, or bill the days before the change with --to",
        )
    first, end = min(a.first for a in assignments), max(a.end for a in assignments)
    share = assignments[0].share
    is_plain = assignments == (Assignment(name, first, end, share),)
    return Member(name, share, first, end, () if is_plain else assignments, next(iter(fees), None))


def _share_total(
    file: InputFile,
    table: Table,
    assignments: Sequence[Assignment],
    key: SharingKey,
    diagnostics: Diagnostics,
) -> tuple[float | None, float | None]:
    """Return `Contracts.whole_share`, and the same again only if a part of it is not given out.

    Shares are fixed parts of the feed-in if they are percentages, fractions that add up to at most
    one, or numbers that add up to 100. Any other numbers are relative weights.
    """
    if not assignments or "share" not in table.header:
        return None, None
    are_unequal = len({a.share for a in assignments}) > 1
    if key == "pro-rata":
        if are_unequal:
            problem = "has shares, which the pro-rata key does not use"
            diagnostics.add_warning(file.name, problem, "choose --key static, hybrid or repeated")
        return None, None
    times = sorted({a.first for a in assignments} | {a.end for a in assignments})
    active = ([a.share for a in assignments if a.first <= t < a.end] for t in times)
    sums = [round(math.fsum(shares), 6) for shares in active if shares]
    highest = max(sums)
    if highest == 0:
        problem, advice = "gives no member a share", "this key needs a share above zero"
        diagnostics.add_error(file.name, problem, advice)
        return None, None
    are_ones = {a.share for a in assignments} <= {0, 1}
    is_percent = _has_percent_sign(file, table.header.index("share"))
    whole = 1.0 if is_percent or (highest <= 1 and not are_ones) else None
    whole = 100.0 if whole is None and highest == 100 and not are_ones else whole
    if highest > (whole or 0) and (are_unequal or is_percent) and highest not in (1, 100):
        total = f"{100 * highest:g} %" if is_percent else f"{highest:g}"
        problem = f"has shares that sum to {total}; they are scaled to sum to 100 %"
        diagnostics.add_warning(file.name, problem)
    whole = None if key == "repeated" else whole
    if whole is None or min(sums) >= whole:
        return whole, None
    given = f"{100 * min(sums) / whole:g} % of the feed-in{' at times' * (len(set(sums)) > 1)}"
    fate = "goes to the grid" if key == "static" else "is shared pro rata"
    advice = "to share all of it, give weights such as 1, 2 and 3"
    diagnostics.add_warning(file.name, f"gives out only {given}; the rest {fate}", advice)
    return whole, whole


def _has_percent_sign(file: InputFile, position: int) -> bool:
    """Return whether a column's header or cells are in percent, which parsing them hides."""
    table = _member_table(file, ("member",), (), Diagnostics())
    header = table.header[position]
    units = [stem_and_unit(header)[1], *(parse_quantity(r.cells[header])[1] for r in table.rows)]
    return any(unit is not None and unit.kind == "share" and unit.size < 1 for unit in units)
