"""Read meter files into meters on one time axis. docs/meter-files.md describes the files."""

import gc
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import date, tzinfo
from functools import partial
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from veilgrid.errors import InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.meters import period
from veilgrid.scenario.meters.assembly import Assembler, find_main_meters, warn_of_unusual_size
from veilgrid.scenario.meters.channels import Channel, TableReader, unit_of_file
from veilgrid.scenario.meters.columns import Columns
from veilgrid.scenario.meters.context import Context, Survey
from veilgrid.scenario.meters.doubts import (
    check_balances,
    check_directions,
    check_names,
    check_repeats,
    warn_of_copies,
)
from veilgrid.scenario.meters.files import MeterFiles, MeterSource
from veilgrid.scenario.meters.model import DIRECTIONS, MeterData, MeterOptions
from veilgrid.scenario.meters.naming import group_by_meter
from veilgrid.scenario.meters.questions import Section, UnclearInput, questions_of, try_proposals
from veilgrid.scenario.meters.settings import FileSettings, advise, read_sections
from veilgrid.scenario.meters.tables import join_sheets, with_settings
from veilgrid.scenario.series.labels import meter_unit
from veilgrid.scenario.series.shapes import Grid, read_grids
from veilgrid.scenario.series.time_columns import parse_zone
from veilgrid.scenario.series.times import errors_within
from veilgrid.tables.diagnostics import Diagnostics, merge_repeated_findings


def read_meters(
    sources: "MeterSource | Sequence[MeterSource]",
    options: MeterOptions,
    diagnostics: Diagnostics,
    *,
    first_day: date | None = None,
    last_day: date | None = None,
    horizon: Horizon | None = None,
) -> MeterData:
    """Read a file, several files or a folder. Warnings go to ``diagnostics``.

    The time axis is ``horizon`` if it is given. Otherwise it reaches from ``first_day`` to
    ``last_day``, by default as far as the files do, in the intervals that most meters have.

    Raises
    ------
    InputError
        If a file cannot be read or is ambiguous. The errors of all files are listed. If settings
        would decide, it is an ``UnclearInput``, which has the questions.
    """
    days = first_day, last_day
    try:
        return _read_with(sources, options, days, horizon, diagnostics, [])
    except UnclearInput as error:
        # The totals do not depend on the zone, which the files may lack as well.
        for zone in dict.fromkeys([options.zone, options.zone or "UTC"]):
            trial = partial(
                _read_with, sources, replace(options, zone=zone), days, horizon, Diagnostics()
            )
            if tried := options.tries_settings and try_proposals(error.questions, trial):
                findings = [*error.findings, tried]
                raise UnclearInput(findings, error.questions, error.settings_path) from None
        raise


def is_export(grid: Grid, settings: FileSettings, options: MeterOptions, horizon: Horizon) -> bool:
    """Return whether the headers of a table name quantities, as in an export, and not members."""
    context = Context(
        options=options, diagnostics=Diagnostics(), zone=horizon.zone, horizon=horizon
    )
    if not (grid.has_header or settings.columns):
        return False
    with suppress(InputError):  # The survey is made before any question is asked.
        Columns(grid, settings, context)
    return grid.file in context.headers and not context.headers[grid.file].is_table


def read_tables(
    grids: Sequence[Grid], unit: str, settings: FileSettings, context: Context
) -> MeterData:
    """Read the tables of one file over all their time, in their own intervals.

    ``unit`` is the default of the file. Errors in rows count only within the context's horizon,
    unless its period is open.

    Raises
    ------
    InputError
        If the tables cannot be read or are ambiguous.
    """
    channels = [c for grid in grids for c in TableReader(grid, unit, settings, context).channels()]
    return _assemble(channels, (None, None), None, context)


def _read_with(
    sources: "MeterSource | Sequence[MeterSource]",
    options: MeterOptions,
    days: tuple[date | None, date | None],
    horizon: Horizon | None,
    diagnostics: Diagnostics,
    answers: Sequence[Section],
) -> MeterData:
    """Read the files with further settings, and turn what is unclear into questions."""
    own = Diagnostics()
    zone = _check_options(options, own) or (horizon.zone if horizon else None)
    files = MeterFiles(sources, own)
    context = Context(
        options=options,
        diagnostics=own,
        zone=zone,
        horizon=horizon,
        first_day=days[0],
        is_folder=files.is_folder,
    )
    sections = [section for file in files.settings for section in read_sections(file, own)]
    _raise_errors(own)
    try:
        sections = [*sections, *answers]
        channels = _read_files(files, sections, context)
        if options.is_zone_assumed and period.contradicts_zone(context, channels):
            options = replace(options, zone="", is_zone_assumed=False)
            return _read_with(sources, options, days, horizon, diagnostics, answers)
        data = _assemble(channels, days, horizon, context)
    except UnclearInput:
        raise
    except InputError as error:
        if questions := questions_of([*own.errors, *error.findings], context.headers):
            raise UnclearInput(error.findings, questions, files.settings_path) from None
        raise
    diagnostics.warnings += merge_repeated_findings(own.warnings)
    return data


def _read_files(files: MeterFiles, sections: Sequence[Section], context: Context) -> list[Channel]:
    channels: list[Channel] = []
    for file in files:
        try:
            with _paused_garbage_collector():
                channels += _read_file(file, sections, context)
        except InputError as error:
            context.diagnostics.errors += error.findings
    _raise_errors(context.diagnostics)
    return channels


def _assemble(
    channels: list[Channel],
    days: tuple[date | None, date | None],
    horizon: Horizon | None,
    context: Context,
) -> MeterData:
    """Put the channels of all files on a horizon, or else on their own time axis, as meters."""
    options, own = context.options, context.diagnostics
    names = list(dict.fromkeys(channel.file for channel in channels))
    source = names[0] if len(names) == 1 else f"the {len(names)} meter files"
    period.check_steps(channels, context)
    channels[:] = check_names(channels, options, own)
    _raise_errors(own)
    by_meter = group_by_meter(channels, context)
    if options.other_files:
        by_meter = check_directions(by_meter, options.other_files, own)
    if options.only_load:
        by_meter = {name: _load_channels(group) for name, group in by_meter.items()}
    check_balances(by_meter, options, own)
    _raise_errors(own)
    if horizon is None:
        zone = period.local_zone(context, source)
        horizon = period.infer_horizon(by_meter, days, zone, source, context)
    for name in [name for name in options.required if name not in by_meter]:
        own.add_error(source, f"has no column {name}", "add its net demand")
    needed = horizon if context.is_period_open else context.horizon or horizon
    own.errors += errors_within(context.faults, needed)
    if not options.allows_gaps and not own.errors:
        own.errors += period.check_coverage(
            channels, horizon, source, estimates_gaps=options.estimates_gaps
        )
    _raise_errors(own)
    channels.clear()  # Each is freed as soon as its meter is built.
    assembler = Assembler(horizon, options, own)
    settings = {name: group[0].settings for name, group in by_meter.items()}
    meters = {name: assembler.build(name, by_meter.pop(name)) for name in settings}
    for name in find_main_meters(meters, settings, options, own):
        del meters[name]
    check_repeats(meters, settings, options, own)
    is_decided = options.allows_gaps or any(file.missing for file in settings.values())
    if not (context.horizon or is_decided):
        own.errors += period.check_gaps(list(meters.values()), horizon, source)
    _raise_errors(own)
    warn_of_copies(list(meters.values()), own)
    if context.horizon is None:  # A caller that knows the period also knows the sizes to expect.
        warn_of_unusual_size(list(meters.values()), source, horizon.hours, own)
    is_zone_known = all(context.file_zones.values()) and not context.is_zone_inferred
    return MeterData(horizon=horizon, meters=meters, is_zone_known=is_zone_known, source=source)


def _load_channels(channels: list[Channel]) -> list[Channel]:
    for role in ("consumption", "import"):
        if chosen := [channel for channel in channels if channel.label.role == role]:
            return chosen
    return channels


@contextmanager
def _paused_garbage_collector() -> Iterator[None]:
    """Spare the collector the rows of a file, which are many, have no cycles and are soon freed."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def _read_file(file: InputFile, sections: Sequence[Section], context: Context) -> list[Channel]:
    unit = unit_of_file(file)
    channels = []
    grids = read_grids(file, context.diagnostics)
    for table in [join_sheets(grids)] if grids[0].sheet else grids:
        grid, settings = with_settings(table, sections)
        context.headers[file.name] = Survey(grid.header)
        channels += TableReader(grid, unit, settings, context).channels()
    _report_unused_unit(file.name, channels, context)
    return channels


def _report_unused_unit(file: str, channels: Sequence[Channel], context: Context) -> None:
    """Warn if a file states another unit than the user has given, and is read in its own."""
    for channel in channels:
        setting, stated = meter_unit(channel.settings.unit), channel.label.unit
        given = setting or meter_unit(context.options.unit)
        if not given or given == stated:
            continue
        if setting:
            where, advice = "the setting unit", "remove the setting, or the units from the cells"
        else:
            override = advise(file, f'unit = "{given}"')
            where, advice = "--unit", f"if the file is wrong, {override}"
        problem = f"is {given}, but is not used because {file} states {stated}"
        context.diagnostics.add_warning(where, problem, advice)
        return


def _check_options(options: MeterOptions, diagnostics: Diagnostics) -> tzinfo | None:
    """Report invalid options, and return the time zone."""
    if options.unit and not meter_unit(options.unit):
        advice = "give a unit of energy or power, such as kWh"
        diagnostics.add_error("--unit", f"is {options.unit!r}", advice)
    if options.direction not in ("", *DIRECTIONS):
        advice = f"choose one of {', '.join(DIRECTIONS)}"
        diagnostics.add_error("--direction", f"is {options.direction!r}", advice)
    if options.zone.startswith(("UTC+", "UTC-")) and (offset := parse_zone(options.zone)):
        return offset
    try:
        return ZoneInfo(options.zone) if options.zone else None
    except (ZoneInfoNotFoundError, ValueError, OSError):
        problem = f"is {options.zone!r}, which is not a known time zone"
        diagnostics.add_error("--zone", problem, "for example Europe/Vienna")
        return None


def _raise_errors(diagnostics: Diagnostics) -> None:
    if diagnostics.errors:
        raise InputError(merge_repeated_findings(diagnostics.errors))
