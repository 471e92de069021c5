"""What the HTTP interface returns; each page renders the structure that its JSON route returns."""

from typing import Any

import msgspec


class Version(msgspec.Struct, frozen=True):
    """Which veilgrid answers."""

    name: str
    version: str


class Health(msgspec.Struct, frozen=True):
    """Whether the server does its work."""

    status: str
    jobs_waiting: int
    streams: int


class Waiting(msgspec.Struct, frozen=True):
    """A peer for which a process waits, why, and since when."""

    peer: str
    reason: str
    since: str


class Process(msgspec.Struct, frozen=True, kw_only=True):
    """One process of a deployment as it was when it was asked last.

    Attributes
    ----------
    organisation
        Whose it is; empty where no file here says so.
    answers
        None: it answers on its own host only.
    problem
        Why it does not answer; empty otherwise.
    seen, since
        When it answered last, and since when it is in its state; empty: never.
    state
        ``starting``, ``waiting``, ``planning``, ``ended`` or ``failed``.
    missed_by
        Processes that wait for it.
    """

    node: str
    role: str
    organisation: str
    host: str
    answers: bool | None
    problem: str
    seen: str
    state: str
    since: str
    day: str
    waits_for: list[Waiting]
    missed_by: list[str]
    days_planned: int
    days_failed: int


class Processes(msgspec.Struct, frozen=True):
    """A deployment's processes; times are those of its clocks."""

    deployment: str
    now: str
    watched_since: str
    processes: list[Process]


class RunEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A run folder in the list.

    Attributes
    ----------
    id
        Its path below the served folder, with ``/``.
    problem
        Why it cannot be shown; empty if it can.
    written
        UTC, ISO 8601.
    start
        Of what was planned, ISO 8601 in its local time; empty if unknown.
    is_present
        Whether the plan is for now.
    """

    id: str
    scenario: str = ""
    start: str = ""
    is_present: bool = False
    scheme: str = ""
    status: str = ""
    cost: float | None = None
    cost_alone: float | None = None
    currency: str = ""
    saving_percent: float | None = None
    certificate_accepted: bool | None = None
    ac_passed: bool | None = None
    individually_rational: bool | None = None
    iterations: int | None = None
    seconds: float | None = None
    written: str = ""
    problem: str = ""


class RoundEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A folder that ``aggregate``, ``capacity``, ``market`` or ``sensitivity`` wrote."""

    id: str
    kind: str
    title: str = ""
    written: str = ""
    has_report: bool = False
    problem: str = ""


class ScenarioEntry(msgspec.Struct, frozen=True):
    """A scenario that can be planned."""

    id: str
    origin: str


class DayByProcesses(msgspec.Struct, frozen=True):
    """What ``veilgrid up`` knows of its day: schedules stay in the processes of their sites."""

    status: str
    cost: float | None
    ac_check: dict[str, Any]
    payments: dict[str, float] = {}


class Overview(msgspec.Struct, frozen=True):
    """Everything in the served folder."""

    folder: str
    runs: list[RunEntry]
    rounds: list[RoundEntry]
    comparisons: list[str]
    is_cut: bool
    by_processes: DayByProcesses | None = None


class Scenarios(msgspec.Struct, frozen=True):
    """What can be planned, and how."""

    scenarios: list[ScenarioEntry]
    schemes: list[str]
    can_start: bool


class Card(msgspec.Struct, frozen=True):
    """A figure with its label; ``verdict`` is ``good``, ``bad`` or empty."""

    label: str
    value: str
    detail: str
    verdict: str


class Chart(msgspec.Struct, frozen=True):
    """A plotly figure with its message; ``figure`` is None where it was not asked for."""

    name: str
    title: str
    caption: str
    height: int
    figure: dict[str, Any] | None


class CommitteeView(msgspec.Struct, frozen=True, kw_only=True):
    """A committee's last figures; ``refused`` counts lines that it has not signed like this."""

    committee: str
    facts: list[Card]
    pictures: list[Chart]
    refused: int


class RunView(msgspec.Struct, frozen=True, kw_only=True):
    """A run as its page shows it.

    Attributes
    ----------
    summary
        The JSON object of ``veilgrid run --json``.
    settlement
        Rows of the table of that name, who saves most first.
    sites
        That have a schedule.
    """

    id: str
    title: str
    over: str
    headline: str
    scheme: str
    scheme_words: str
    description: str
    currency: str
    facts: list[Card]
    verdicts: list[Card]
    obstacles: list[str]
    is_without_plan: bool
    remarks: list[str]
    exposed: str
    checks: list[Card]
    settlement: list[dict[str, Any]]
    sites: list[str]
    tables: list[str]
    pictures: list[Chart]
    summary: dict[str, Any]


class SiteView(msgspec.Struct, frozen=True, kw_only=True):
    """What one site has to do, interval by interval.

    Attributes
    ----------
    id, number
        Of the run, and the site's place in its ``sites``.
    columns, rows
        Of its schedule: the unit stands in the column's name.
    """

    id: str
    number: int
    site: str
    scenario: str
    facts: list[Card]
    columns: list[str]
    rows: list[list[Any]]
    pictures: list[Chart]


class Listing(msgspec.Struct, frozen=True):
    """A table of a round: columns and rows of text, the first of ``row_count``."""

    title: str
    columns: list[str]
    rows: list[list[str]]
    row_count: int


class RoundView(msgspec.Struct, frozen=True, kw_only=True):
    """A round as its page shows it; ``result`` is the JSON object that the verb wrote."""

    id: str
    kind: str
    title: str
    facts: list[list[str]]
    listings: list[Listing]
    has_report: bool
    result: dict[str, Any] | None


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """Runs side by side.

    Attributes
    ----------
    remarks
        What makes them hard to compare, such as different scenarios.
    """

    title: str
    currency: str
    runs: list[str]
    rows: list[dict[str, Any]]
    remarks: list[str]
    pictures: list[Chart]
