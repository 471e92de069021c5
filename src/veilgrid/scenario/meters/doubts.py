"""Find columns and files that would become members of their own by mistake."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from veilgrid.scenario.meters.channels import Channel
from veilgrid.scenario.meters.model import Meter, MeterOptions, UnclearFlow
from veilgrid.scenario.meters.naming import role_of_file, twins_of
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.series.labels import is_plant, parse_label, role_of
from veilgrid.scenario.series.layouts import GENERIC
from veilgrid.scenario.series.settings import Unclear
from veilgrid.scenario.series.time_columns import split_words
from veilgrid.tables.diagnostics import Diagnostics, format_names
from veilgrid.tables.encoding import fold_name

_PLANT_FILE: Final = re.compile(r"\b(pv|solar|[fp]h?otovolta)")
_IN_OR_OUT: Final = re.compile(r"(?<![^\W_])(?:(in|ein)|out|aus|uit)(?![^\W_])", re.IGNORECASE)
_ROUNDING_SHARE: Final = 0.02
"""Two series are the same if they differ by less than this share of their energy."""


def check_names(
    channels: Sequence[Channel], options: MeterOptions, diagnostics: Diagnostics
) -> list[Channel]:
    """Join the columns of a table that belong to one member, and reject those that may do so.

    A column without a direction is read as a member's consumption. That must not happen to the
    feed-in of a meter whose export uses words that the reader does not know.
    """
    by_file: dict[str, list[Channel]] = {}
    for channel in channels:
        by_file.setdefault(channel.file, []).append(channel)
    known, checked = {fold_name(name) for name in options.names}, []
    open_files: dict[str, list[Channel]] = {}
    for file, own in by_file.items():
        if _rejects_generation(own, options, diagnostics):
            continue
        if own[0].is_table and not own[0].settings.name:
            _check_unnamed_plant(own, known, diagnostics)
        names = {channel.label.name for channel in own}
        if not own[0].is_table or own[0].settings.name:
            checked += own
        elif known & {*map(fold_name, names)}:
            checked += _join_in_and_out(own, known, diagnostics)
        else:
            open_files[file] = _join_in_and_out(own, known, diagnostics)
            checked += open_files[file]
    # The columns of one meter may be in several tables.
    named = [c for c in checked if c.is_table and c.label.name and not c.settings.name]
    if named:
        _rejects_generation(named, options, diagnostics)
    feeding = {c.label.name for c in named if c.label.role in ("export", "generation")}
    drawing = [
        c
        for c in named
        if c.label.role in ("import", "consumption") and c.label.name not in feeding
    ]
    elsewhere = _by_words(drawing)
    siblings = {file: _by_words(own) for file, own in open_files.items()}
    return [
        _with_owner(channel, siblings[channel.file], elsewhere, diagnostics)
        if channel.file in siblings
        else channel
        for channel in checked
    ]


def _by_words(channels: Iterable[Channel]) -> dict[str, list[Channel]]:
    by_words: dict[str, list[Channel]] = {}
    for channel in channels:
        by_words.setdefault(split_words(channel.label.name), []).append(channel)
    return by_words


def _shorter_names(name: str) -> list[str]:
    """Return a name without some first or last words, none of which is a number."""
    words = split_words(name).split()
    parts = [part for n in range(1, len(words)) for part in (words[:n], words[-n:])]
    return [" ".join(part) for part in parts if not re.search(r"\d", "".join({*words} - {*part}))]


def find_in_and_out(names: Iterable[str]) -> dict[str, tuple[str, bool]]:
    """Return for each name of a pair such as ``anna in``, ``anna out`` its meter and its side.

    The side is True for *in*.
    """
    sides: dict[str, tuple[str, bool]] = {}
    spellings: dict[str, str] = {}
    for name in names:
        if words := list(_IN_OR_OUT.finditer(name)):
            word = words[-1]
            stem = parse_label(f"{name[: word.start()]}import{name[word.end() :]}", GENERIC).name
            sides[name] = spellings.setdefault(fold_name(stem), stem), bool(word[1])
    present = {*sides.values()}
    return {name: side for name, side in sides.items() if (side[0], not side[1]) in present}


def _join_in_and_out(
    columns: Sequence[Channel], known: set[str], diagnostics: Diagnostics
) -> list[Channel]:
    """Make one meter of ``anna in`` and ``anna out``, or reject them if their directions are open.

    The words do not decide, since they may be meant from the side of the home or of the grid.
    """
    candidates = [
        channel
        for channel in columns
        if _IN_OR_OUT.search(channel.column) and not role_of(channel.column)
        if fold_name(channel.label.name) not in known
    ]
    sides = find_in_and_out(channel.label.name for channel in candidates)
    by_meter: dict[str, list[Channel]] = {}
    for channel in candidates:
        if channel.label.name in sides:
            by_meter.setdefault(sides[channel.label.name][0], []).append(channel)
    names: dict[int, str] = {}
    for name, own in by_meter.items():
        if {channel.label.role for channel in own} == {"import", "export"}:
            names |= dict.fromkeys(map(id, own), name)
        elif unclear := [channel for channel in own if not channel.label.role]:
            is_reversed = any(
                c.label.role == ("export" if sides[c.label.name][1] else "import") for c in own
            )
            fed_in = [c for c in unclear if sides[c.label.name][1] == is_reversed]
            diagnostics.errors.append(_unknown_direction(unclear[-1], own, fed_in))
    return [
        replace(c, label=replace(c.label, name=names[id(c)])) if id(c) in names else c
        for c in columns
    ]


def _check_unnamed_plant(
    columns: Sequence[Channel], known: set[str], diagnostics: Diagnostics
) -> None:
    """Reject ``generation`` beside ``export`` among members, which would count as two plants."""
    unnamed = {
        channel.label.role: channel
        for channel in columns
        if (text := channel.label.text) == channel.label.name and fold_name(text) not in known
        if is_plant(text) or (role_of(text) and not parse_label(text, GENERIC).name)
    }
    if (generation := unnamed.get("generation")) and (fed_in := unnamed.get("export")):
        setting = advise(generation.file, f'columns = {{ "{generation.column}" = "export" }}')
        diagnostics.errors.append(
            UnclearFlow(
                f"{generation.file} column {generation.column}",
                f"may belong to one meter with {fed_in.column}, but names no meter",
                "if so, add the meter's name and the direction to each of its headers, as in anna "
                f"consumption, anna generation and anna export; if it is another plant, {setting}",
                generation.file,
                {"columns": {generation.key: "ignore"}},
            )
        )


def _rejects_generation(
    columns: Sequence[Channel], options: MeterOptions, diagnostics: Diagnostics
) -> bool:
    """Reject ``anna generation`` beside ``anna balance``, which may be the same meter."""
    if not columns[0].is_table or columns[0].settings.name:
        return False
    by_name: dict[str, list[Channel]] = {}
    longer: dict[str, list[Channel]] = {}
    for channel in columns:
        by_name.setdefault(channel.label.name, []).append(channel)
        for name in {*_shorter_names(channel.label.name)}:
            longer.setdefault(name, []).append(channel)
    known, error_count = {*map(fold_name, options.names)}, len(diagnostics.errors)
    for name, own in by_name.items():
        roles = {channel.label.role for channel in own}
        if not name or "generation" not in roles or roles & {"import", "export"}:
            continue
        is_alone = roles == {"generation"}
        for other in longer.get(split_words(name), ()):
            is_own_meter = fold_name(other.label.name) in known or (
                not is_alone and other.column in other.settings.columns
            )
            is_decided = is_alone and options.direction == "export" and not (other.kwh < 0).any()
            if other.label.role in ("", "net") and not (is_own_meter or is_decided):
                _reject_plant(own, other, diagnostics, is_alone=is_alone)
    return len(diagnostics.errors) > error_count


def _reject_plant(
    own: Sequence[Channel], other: Channel, diagnostics: Diagnostics, *, is_alone: bool
) -> None:
    name, entries = own[0].label.name, ", ".join(f'"{c.column}" = "export"' for c in own)
    same, apart, entries = (
        (f"rename {other.column} to {name}", "all generation is fed in", entries)
        if is_alone
        else (f"remove {other.column}", "it is another meter", f'"{other.column}" = "net"')
    )
    setting = advise(own[0].file if is_alone else other.file, f"columns = {{ {entries} }}")
    elsewhere = f" in {other.file}" * (other.file != own[0].file)
    diagnostics.errors.append(
        UnclearFlow(
            f"{own[0].file} column {own[0].column}",
            f"may belong to one meter with {other.column}{elsewhere}",
            f"if so, {same}; if {apart}, {setting}",
            own[0].file if is_alone else other.file,
            {"columns": {c.key: "export" for c in own} if is_alone else {other.key: "ignore"}},
        )
    )


def _with_owner(
    channel: Channel,
    siblings: Mapping[str, list[Channel]],
    drawing: Mapping[str, list[Channel]],
    diagnostics: Diagnostics,
) -> Channel:
    """Check a column such as ``Dirk Lieferung`` beside ``Dirk Bezug``, here or in another table."""
    label, shorter = channel.label, dict.fromkeys(_shorter_names(channel.label.name))
    owners = [other for name in shorter for other in siblings.get(name, ()) if other.label.role]
    namesakes = [*siblings[split_words(label.name)], *drawing.get(split_words(label.name), ())]
    if not any(other.label.role in ("import", "consumption") for other in namesakes):
        owners += [c for name in shorter for c in drawing.get(name, ()) if c.file != channel.file]
    for other in owners:
        stated, is_elsewhere = (
            channel.settings.columns.get(channel.column),
            other.file != channel.file,
        )
        if stated == "export" or (stated not in (None, "net", "net export") and not is_elsewhere):
            if is_elsewhere:
                problem = f"is read as one meter with {other.column} in {other.file}"
                advice = "if it is another meter, write its direction into the header instead"
                diagnostics.add_warning(f"{channel.file} column {channel.column}", problem, advice)
            return replace(channel, label=replace(label, name=other.label.name))
        if not label.role and not (channel.kwh < 0).any():
            diagnostics.errors.append(_unknown_direction(channel, [other, channel]))
    return channel


def _unknown_direction(
    channel: Channel, columns: Sequence[Channel], fed_in: Sequence[Channel] | None = None
) -> UnclearFlow:
    """Return the error for a column without a direction.

    The remedy proposes the columns ``fed_in`` as the export; by default that is the column itself.
    """
    exports = {own.column for own in ([channel] if fed_in is None else fed_in)}
    headers = [own.column for own in columns]
    roles = {
        own.key: "export" if own.column in exports else "import"
        for own in columns
        if not own.label.role
    }
    entries = ", ".join(f'"{key}" = "{role}"' for key, role in roles.items())
    problem = f"has no known direction, and {format_names(headers)} may belong to one meter"
    advice = (
        f"{advise(channel.file, f'columns = {{ {entries} }}')}, with the right directions; if they "
        'are members of their own, write direction = "net" there'
    )
    where = f"{channel.file} column {channel.column}"
    return UnclearFlow(where, problem, advice, channel.file, {"columns": roles})


def check_balances(
    by_meter: Mapping[str, list[Channel]], options: MeterOptions, diagnostics: Diagnostics
) -> None:
    """Reject a column such as ``anna net`` beside the import or export of ``anna``."""
    # A column that only the settings call export is a plant that they declare a meter of its own.
    owners = {
        split_words(name): name
        for name, group in by_meter.items()
        for c in group
        if c.label.role in ("import", "consumption", "export")
        and (c.settings.columns.get(c.column) != "export" or role_of(c.column) == "export")
    }
    known = {*map(fold_name, options.names)}
    for name, group in by_meter.items():
        unclear = [c for c in group if c.is_table and not c.label.role and c.label.name == name]
        channel = next((c for c in unclear if (c.kwh < 0).any()), None)
        if channel is None or fold_name(name) in known:
            continue
        for owner in sorted({owners[words] for words in _shorter_names(name) if words in owners}):
            setting = advise(channel.file, f'columns = {{ "{channel.column}" = "net" }}')
            diagnostics.errors.append(
                UnclearFlow(
                    f"{channel.file} column {channel.column}",
                    f"has negative values, and may belong to the meter {owner}",
                    f"if it is its feed-in, call it {owner} export; if it is its balance, remove "
                    f"the other columns of {owner} and call it {owner}; if it is another meter, "
                    f"{setting}",
                    channel.file,
                    {"columns": {channel.key: "ignore"}},
                )
            )


def check_repeats(
    meters: Mapping[str, Meter],
    settings: Mapping[str, FileSettings],
    options: MeterOptions,
    diagnostics: Diagnostics,
) -> None:
    """Reject a column of any name whose values are the balance of another meter in its table."""
    derived = [m for m in meters.values() if len(m.directions) > 1 or m.generation_kwh is not None]
    sizes = np.array([np.nansum(np.abs(meter.net_kwh)) for meter in derived])
    known = {*map(fold_name, options.names), *(fold_name(meter.name) for meter in derived)}
    for name, meter in meters.items():
        file, column = meter.locations
        if fold_name(name) in known or column in settings[name].columns:
            continue
        if not (np.nansum(meter.import_kwh) and np.nansum(meter.export_kwh)):
            continue
        net = np.nan_to_num(meter.net_kwh)
        size = np.abs(net).sum()
        for index in np.flatnonzero(np.abs(sizes - size) < _ROUNDING_SHARE * size):
            owner = derived[index]
            theirs = np.nan_to_num(owner.net_kwh)
            difference = min(np.abs(net - theirs).sum(), np.abs(net + theirs).sum())
            if file in owner.files and difference < _ROUNDING_SHARE * size:
                setting = advise(file, f'columns = {{ "{column}" = "net" }}')
                diagnostics.errors.append(
                    UnclearFlow(
                        meter.location(),
                        f"has the values of the balance of {owner.name}, which would count twice",
                        f"remove it; if it is another meter, {setting}",
                        file,
                        {"columns": {column: "ignore"}},
                    )
                )


def check_directions(
    by_meter: Mapping[str, list[Channel]], other_files: Sequence[str], diagnostics: Diagnostics
) -> dict[str, list[Channel]]:
    """Take a meter's direction from its file's name if no column states it, or reject the file.

    This is for files that are read one at a time. Read as net demand, a file of one direction
    would replace the readings of the other without a conflict.
    """
    checked, unclear = dict(by_meter), set[str]()
    for name, group in by_meter.items():
        if any(channel.label.role for channel in group):
            continue
        file = group[0].file
        role, twins = role_of_file(file, other_files), twins_of(file)
        words = split_words(file.rpartition("/")[2])
        has_twin = not twins.isdisjoint(map(str.casefold, other_files))
        if has_twin or role in ("import", "consumption"):
            checked[name] = [replace(c, label=replace(c.label, role=role)) for c in group]
        elif twins or role in ("export", "generation") or _PLANT_FILE.search(words):
            unclear.add(file)
    for file in sorted(unclear):
        problem = "may be feed-in by its name, but has a column that states no direction"
        setting = advise(file, 'direction = "export"')
        advice = f'if it is, {setting}; otherwise "net"'
        diagnostics.errors.append(Unclear(file, problem, advice, file, {"direction": "export"}))
    return checked


def warn_of_copies(meters: Sequence[Meter], diagnostics: Diagnostics) -> None:
    """Warn of files that hold the same readings under two names."""
    first_by_content: dict[int, Meter] = {}
    for meter in meters:
        first = first_by_content.setdefault(hash(meter.net_kwh.tobytes()), meter)
        if first.files != meter.files and len(np.unique(np.nan_to_num(meter.net_kwh))) > 2:
            problem = f"has the same readings as {first.files[0]}, but counts as another meter"
            diagnostics.add_warning(meter.files[0], problem, "remove it if it is a copy")
