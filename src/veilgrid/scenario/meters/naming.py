"""Name the meters of files whose headers name none, and join the files of one meter."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC
from itertools import combinations, takewhile

import numpy as np

from veilgrid.scenario.meters.channels import Channel
from veilgrid.scenario.meters.context import Context
from veilgrid.scenario.meters.meaning.values import Profile
from veilgrid.scenario.meters.settings import advise
from veilgrid.scenario.series import labels
from veilgrid.scenario.series.labels import EXTENSIONS, METERING_POINT, name_of_file, role_of
from veilgrid.scenario.series.layouts import GENERIC
from veilgrid.scenario.series.settings import Unclear
from veilgrid.scenario.series.time_columns import split_words
from veilgrid.scenario.series.times import DAY, moment_of, wall_times
from veilgrid.tables.encoding import fold_name


def twins_of(file: str) -> set[str]:
    """Return the names in lower case that have ``import`` for the word ``export`` of a file."""
    folder, slash, name = file.rpartition("/")
    if "export" not in split_words(EXTENSIONS.sub("", name)):
        return set()
    folder, twin = (folder + slash).casefold(), name.casefold().replace("export", "import")
    return {folder + twin, folder.replace("export", "import") + twin}


def role_of_file(file: str, files: Sequence[str]) -> str:
    """Return the role in a file's name. ``export`` also means a download, unless it has a twin."""
    if not twins_of(file).isdisjoint(map(str.casefold, files)):
        return "export"
    return role_of(re.sub(r"(?i)export(ed)?", "", EXTENSIONS.sub("", file.rpartition("/")[2])))


def group_by_meter(channels: Sequence[Channel], context: Context) -> dict[str, list[Channel]]:
    """Return the channels of each meter, by its name."""
    by_file: dict[str, list[Channel]] = {}
    for channel in channels:
        by_file.setdefault(channel.file, []).append(channel)
    stems: dict[str, str] = {}
    points: dict[str, str] = {}
    for file, own in by_file.items():
        names = {(channel.label.name, channel.label.identifier) for channel in own}
        name, point = min(names)
        if own[0].settings.name or (len(names) == 1 and name in ("", point)):
            in_name = METERING_POINT.search(file)
            points[file] = point or (in_name[0] if in_name else "")
            stems[file] = _stem(file, own[0], context.known_names)
    roles = _roles_of_files(stems, by_file, context)
    stems |= _names_in_headers(stems, points, by_file)
    stems |= _names_of_pairs(stems, roles, by_file, context)
    stems |= _names_of_subfolders(stems, by_file, context)
    shared = _shared_stems(stems, points, by_file)
    meters: dict[str, list[Channel]] = {}
    spellings: dict[str, str] = {}
    for file, own in by_file.items():
        for channel in own:
            label = channel.label
            name = label.name or label.identifier
            if file in stems:
                name = channel.settings.name or _name_of_export(file, stems, points, shared)
                name = spellings.setdefault(fold_name(name), name)
                label = replace(label, identifier=points[file], role=roles.get(file, label.role))
            meters.setdefault(name or name_of_file(file), []).append(replace(channel, label=label))
    return meters


def _listed_name(file: str, known: Mapping[str, str]) -> str:
    """Return the listed name that a file's name is, apart from dates and a unit."""
    text = labels.without_dates(EXTENSIONS.sub("", file.rpartition("/")[2]))
    return known.get(fold_name(text)) or known.get(fold_name(labels.split_unit(text).text), "")


def _stem(file: str, channel: Channel, known: Mapping[str, str]) -> str:
    edges = channel.begins[0] + DAY / 2, channel.ends[-1] - DAY / 2
    years = [moment_of(edge, UTC).year for edge in edges]
    return _listed_name(file, known) or name_of_file(file, years)


def _profile(channel: Channel, context: Context) -> Profile:
    walls = wall_times(channel.begins, context.zone or context.file_zones[channel.file] or UTC)
    label = replace(channel.label, is_register=False)
    return Profile(channel.column, label, (walls % DAY // 60).astype(np.int64), channel.kwh.copy)


def _overlap(first: Channel, second: Channel) -> bool:
    """Return whether two channels share more time than consecutive downloads do."""
    shared = min(first.ends[-1], second.ends[-1]) - max(first.begins[0], second.begins[0])
    return bool(2 * shared > min(own.ends[-1] - own.begins[0] for own in (first, second)))


def _roles_of_files(
    stems: Mapping[str, str], by_file: Mapping[str, list[Channel]], context: Context
) -> dict[str, str]:
    """Return the roles that the names of files give to their only series."""
    files = [*by_file, *context.options.other_files]
    roles = {
        file: role_of_file(file, files)
        for file in stems
        if len(by_file[file]) == 1 and not _listed_name(file, context.known_names)
    }
    drawn = {stems[file] for file in stems if roles.get(file) not in ("export", "generation")}
    chosen = {}
    for file, role in roles.items():
        (channel,) = by_file[file]
        is_paired = stems[file] in drawn or not twins_of(file).isdisjoint(map(str.casefold, files))
        if role == "export" and is_paired and channel.label.role == "consumption":
            if not channel.label.is_declared:  # A portal may use one header for both downloads.
                chosen[file] = role
        elif role and not channel.label.role:
            chosen[file] = role
            capitalised = " ".join(re.findall(r"(?<= )[A-Z][a-z]+", file))
            is_name = labels.has_role_inside(stems[file]) or role_of(capitalised) == role
            if (
                role == "export"
                and is_name
                and not is_paired
                and not _profile(channel, context).may_feed_in
            ):
                problem = "has a word for feed-in in its name, but values like a consumer's"
                advice = advise(file, 'direction = "import" or "export"')
                context.diagnostics.errors.append(
                    Unclear(file, problem, advice, file, {"columns": {channel.key: "import"}})
                )
    return chosen


def _names_in_headers(
    stems: Mapping[str, str], points: Mapping[str, str], by_file: Mapping[str, list[Channel]]
) -> dict[str, str]:
    """Prefer the name in the headers of files that have none, or are named after their periods."""
    by_name: dict[str, list[str]] = {}
    for file in stems:
        if by_file[file][0].header_name and not points[file]:
            by_name.setdefault(by_file[file][0].header_name, []).append(file)
    names: dict[str, str] = {}
    for name, files in by_name.items():
        is_series = len({stems[file] for file in files}) == len(files) > 1 and not any(
            _overlap(by_file[first][0], by_file[second][0])
            for first, second in combinations(files, 2)
        )
        names |= {file: name for file in files if is_series or not stems[file]}
    return names


def _names_of_pairs(
    stems: Mapping[str, str],
    roles: Mapping[str, str],
    by_file: Mapping[str, list[Channel]],
    context: Context,
) -> dict[str, str]:
    """Join ``anna_osto`` and ``anna_myynti`` if their values are the two sides of one meter."""
    by_word: dict[tuple[str, str], list[str]] = {}
    for file, stem in stems.items():
        own = by_file[file]
        if (
            len(own) == 1
            and not own[0].settings.name
            and fold_name(stem) not in context.known_names
        ):
            word = re.split(r"[\W_]", stem)[0]
            by_word.setdefault((file.rpartition("/")[0], word), []).append(file)
    names: dict[str, str] = {}
    for (_, word), files in by_word.items():
        feeding = [f for f in files if roles.get(f, by_file[f][0].label.role) == "export"]
        for fed_in in feeding if word else ():
            partners = [
                file
                for file in files
                if file not in feeding and _overlap(by_file[file][0], by_file[fed_in][0])
            ]
            if any(stems[file] == stems[fed_in] for file in partners):
                continue
            name = labels.parse_label(stems[fed_in], GENERIC).name
            partners = [
                file
                for file in partners
                if labels.parse_label(stems[file], GENERIC).name == name
                or _alternate(by_file[file][0], by_file[fed_in][0], context)
            ]
            if len(partners) == 1:
                pieces = (re.split(r"([\W_]+)", stems[file]) for file in (fed_in, *partners))
                shared = takewhile(lambda pair: pair[0] == pair[1], zip(*pieces, strict=False))
                name = "".join(piece for piece, _ in shared).strip(" _-.")
                names |= dict.fromkeys((fed_in, *partners), name)
    return names


def _alternate(drawn: Channel, fed_in: Channel, context: Context) -> bool:
    is_aligned = np.array_equal(drawn.begins, fed_in.begins)
    return is_aligned and _profile(drawn, context).gives_way_to(_profile(fed_in, context))


def _names_of_subfolders(
    stems: Mapping[str, str], by_file: Mapping[str, list[Channel]], context: Context
) -> dict[str, str]:
    """Name the files of each subfolder after it, unless the subfolders group several members."""
    by_folder: dict[str, list[str]] = {}
    for file, stem in stems.items():
        folder = name_of_file(file.rpartition("/")[0])
        is_named = by_file[file][0].settings.name or fold_name(stem) in context.known_names
        if folder and not is_named and not METERING_POINT.search(stem):
            by_folder.setdefault(folder, []).append(file)
    first = {file: by_file[file][0] for files in by_folder.values() for file in files}
    pairs = [
        (a, b)
        for files in by_folder.values()
        for a, b in combinations(files, 2)
        if stems[a] != stems[b] and _overlap(first[a], first[b])
    ]
    by_stem: dict[str, list[str]] = {}
    for file in first:
        by_stem.setdefault(stems[file], []).append(file)
    is_by_period = any(
        a.partition("/")[0] != b.partition("/")[0] and not _overlap(first[a], first[b])
        for a, *others in by_stem.values()
        for b in others
    )
    is_listed = any(fold_name(folder) in context.known_names for folder in by_folder)
    if not is_listed and is_by_period:
        return {}
    for a, b in [] if is_listed else pairs:
        roles = [{channel.label.role for channel in by_file[file]} for file in (a, b)]
        if roles[0] & roles[1] - {""} or roles[0] == roles[1] == {""}:
            return {}
    for a, b in [] if is_listed else pairs:
        if not (_alternate(first[a], first[b], context) or _alternate(first[b], first[a], context)):
            folder = a.partition("/")[0]
            problem = f"may belong to one member with {b}, or be a member of its own"
            advice = "give each its member: " + advise(a, 'name = "..."')
            proposal = {"file": f"{folder}/*", "name": name_of_file(folder)}
            context.diagnostics.errors.append(Unclear(a, problem, advice, a, proposal))
    return {file: folder for folder, files in by_folder.items() for file in files}


def _shared_stems(
    stems: Mapping[str, str], points: Mapping[str, str], by_file: Mapping[str, list[Channel]]
) -> set[str]:
    """Return the files whose name does not go with exactly one metering point in its role."""
    stems_of_point: dict[str, set[str]] = {}
    points_of_stem: dict[tuple[str, str], set[str]] = {}
    keys = {file: (stems[file], by_file[file][0].label.role) for file in stems if points[file]}
    for file, key in keys.items():
        stems_of_point.setdefault(points[file], set()).add(stems[file])
        points_of_stem.setdefault(key, set()).add(points[file])
    return {
        file
        for file, key in keys.items()
        if len(stems_of_point[points[file]]) > 1 or len(points_of_stem[key]) > 1
    }


def _name_of_export(
    file: str, stems: Mapping[str, str], points: Mapping[str, str], shared: set[str]
) -> str:
    """Prefer the file's name, unless it does not go with exactly one metering point."""
    stem, point = stems[file], points[file]
    if not point:
        return stem or labels.without_dates(EXTENSIONS.sub("", file)) or "meter"
    return stem if stem and file not in shared and not METERING_POINT.search(stem) else point
