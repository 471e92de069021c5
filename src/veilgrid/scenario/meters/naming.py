"""Name the meters of files whose headers name none, and join the files of one meter."""

import re
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import UTC
from typing import Final

from veilgrid.scenario.downloads.time_columns import split_words
from veilgrid.scenario.meters.channels import Channel
from veilgrid.scenario.meters.labels import METERING_POINT, is_general, meter_unit, role_of
from veilgrid.scenario.meters.times import DAY, moment_of
from veilgrid.tables.encoding import fold_name, normalise_text

_EXTENSIONS: Final = re.compile(r"(\.(csv|tsv|txt|xls[xm]?|ods|gz|json))+$", re.IGNORECASE)
_DATE: Final = re.compile(
    r"(?<!\d)(20\d\d(-\d-\d\d?|[-_ ]?q[1-4]|"
    r"[-_.]?[01]\d([-_.]?[0-3]\d([-_. ]?\d\d([-_.]?\d\d){2})?)?)|[0-3]\d[-.][01]\d[-.]20\d\d)(?!\d)"
    r"|( ?-? (kopie|copy|copie|kopia|copia))?( ?\(\d\))?$",
    re.IGNORECASE,
)
_DOWNLOAD: Final = re.compile(r"download|data|daten|csv")


def name_of_file(file: str, years: Collection[int] = ()) -> str:
    """Return a file's name without dates, units and words for what any meter file holds.

    If nothing remains, the name of its folder is tried. The result may be empty. A bare number
    counts as a date only if it is one of the ``years``.
    """
    for year in years:
        file = re.sub(rf"(?<=[^\W\d])[-_ ]{year}(?![-_.]?\d)", "", file)
    for text in reversed(_EXTENSIONS.sub("", normalise_text(file)).split("/")):
        pieces = re.split(r"([\W_]+)", _without_dates(text))
        for end in (-1, 0):
            while pieces and _is_filler(pieces[end]):
                if len(pieces) == 3 and end == 0 and len(pieces[2]) <= 3:
                    break  # "meter 7" is a name.
                if end and pieces[-2:] == [" ", "kW"] and pieces[-3].isdigit():
                    break  # "Wallbox 11 kW" is one too.
                pieces = pieces[:-2] if end else pieces[2:]
        if pieces:
            return "".join(pieces)
    return ""


def _without_dates(text: str) -> str:
    return re.sub(r"([ _.-])[ _.-]+", r"\1", _DATE.sub("", text)).strip(" _-.")


def _is_filler(word: str) -> bool:
    lower = word.casefold()
    return word in ("", "w") or (
        len(word) > 1
        and (is_general(lower) or bool(_DOWNLOAD.fullmatch(lower)) or bool(meter_unit(word)))
    )


def twins_of(file: str) -> set[str]:
    """Return the names in lower case that have ``import`` for the word ``export`` of a file."""
    folder, slash, name = file.rpartition("/")
    if "export" not in split_words(_EXTENSIONS.sub("", name)):
        return set()
    folder, twin = (folder + slash).casefold(), name.casefold().replace("export", "import")
    return {folder + twin, folder.replace("export", "import") + twin}


def role_of_file(file: str, files: Sequence[str]) -> str:
    """Return the role in a file's name. ``export`` also means a download, unless it has a twin."""
    if not twins_of(file).isdisjoint(map(str.casefold, files)):
        return "export"
    return role_of(re.sub(r"(?i)export(ed)?", "", _EXTENSIONS.sub("", file.rpartition("/")[2])))


def group_by_meter(
    channels: Sequence[Channel], other_files: Sequence[str]
) -> dict[str, list[Channel]]:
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
            edges = own[0].begins[0] + DAY / 2, own[0].ends[-1] - DAY / 2
            years = [moment_of(edge, UTC).year for edge in edges]
            stems[file], points[file] = (
                name_of_file(file, years),
                point or (in_name[0] if in_name else ""),
            )
    meters: dict[str, list[Channel]] = {}
    spellings, files = dict[str, str](), [*by_file, *other_files]
    for file, own in by_file.items():
        for channel in own:
            label = channel.label
            name = label.name or label.identifier
            if file in stems:
                name = channel.settings.name or _name_of_export(file, stems, points, by_file)
                name = spellings.setdefault(fold_name(name), name)
                role = label.role or (role_of_file(file, files) if len(own) == 1 else "")
                label = replace(label, identifier=points[file], role=role)
            meters.setdefault(name or name_of_file(file), []).append(replace(channel, label=label))
    return meters


def _name_of_export(
    file: str, stems: dict[str, str], points: dict[str, str], by_file: dict[str, list[Channel]]
) -> str:
    """Prefer the file's name, unless it does not go with exactly one metering point."""
    stem, point = stems[file], points[file]
    if not point:
        return stem or _without_dates(_EXTENSIONS.sub("", file)) or "meter"
    role = by_file[file][0].label.role
    is_unique = all(
        (stems[other] == stem) == (points[other] == point)
        or (points[other] != point and by_file[other][0].label.role != role)
        for other in stems
        if points[other]
    )
    return stem if stem and is_unique and not METERING_POINT.search(stem) else point
