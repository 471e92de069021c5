"""A sealed day with every party as a process of its own, connected with mutual TLS.

Sites share a few processes, each told its own sites' data alone; another hears all payments. Who
starts them holds all data, gives each its own, and gets back what each site knows of itself.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import numpy as np

from veilgrid.coordination.coordinator import ExchangeSettings
from veilgrid.coordination.outcome import (
    Coordination,
    Interrupted,
    Progress,
    ProgressSink,
    RunStatus,
)
from veilgrid.coordination.public.float_bytes import doubles_in, octets_of
from veilgrid.coordination.public.public_day import SETTINGS, PublicDay, plans_alone
from veilgrid.coordination.public.serialise import pack_public, pack_site
from veilgrid.deploy.local.progress import BidsGathered, FinalState, Iterated, ProgressEvent
from veilgrid.errors import RunAborted, invariant
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.machine import NodeId
from veilgrid.runtime.supervisor.supervisor import Deployment, ProcessResult, ProcessSpec
from veilgrid.runtime.supervisor.wiring import Wiring
from veilgrid.sealed.assembly import (
    AgentArguments,
    PackedAgreement,
    PartyArguments,
    SiteArguments,
)
from veilgrid.sealed.keys import AGENT_NODE, SITES, Keys
from veilgrid.sealed.messages import Collected, DayEnded, SplittingStates, Stopped
from veilgrid.sealed.scheme import Driven, blank, coordination_of, on_ledger
from veilgrid.sealed.site.journal_records import SiteOutcome
from veilgrid.sealed.size_limits import check_size
from veilgrid.sealed.warm_start import Start
from veilgrid.secret import Randomness, Secret, SystemRandomness

SITE_PROCESSES: Final = 3
"""How many processes the sites of a day share, unless told otherwise."""

PATIENCE_NS: Final = 60_000_000_000
"""How long processes of one machine wait for each other: who is gone is seen at once."""

START_TIMEOUT_S: Final = 300.0
RESTARTS_MAX: Final = 2
"""How often a process that was killed is started again."""

_ENDS = DayEnded | Stopped | SiteOutcome | Collected
_KERNELS: Final = "_prime.multiply-*.nbi"

Journals = Callable[[NodeId], tuple[Path, Secret[bytes]]]
"""Returns the file of a process's journal and the key that encrypts it."""


@dataclass(frozen=True, kw_only=True)
class Participants:
    """Who plays a sealed day.

    Attributes
    ----------
    keys, name
        Everybody's keys and the day's name.
    degree
        Parties that may collude without learning anything.
    site_processes
        How many the sites share.
    """

    keys: Keys
    name: bytes
    degree: int = 1
    site_processes: int = 1
    patience_ns: int = PATIENCE_NS

    @classmethod
    def drawn(
        cls, party_count: int, site_count: int, randomness: Randomness, **more: Any
    ) -> "Participants":
        """Draw fresh keys for a day."""
        keys = Keys.drawn(party_count, site_count, randomness)
        return cls(keys=keys, name=b"day " + randomness.octets(16).hex().encode(), **more)

    def groups(self, day: Day) -> dict[NodeId, list[int]]:
        """Return which buses' sites are in which process; those with a choice are dealt out."""
        count = max(1, min(self.site_processes, len(day.flexible)))
        if count == 1:
            return {SITES: list(range(len(day.sites)))}
        flexible = set(day.flexible)
        order = sorted(range(len(day.sites)), key=lambda bus: (bus not in flexible, bus))
        return {NodeId(f"{SITES}-{k + 1}"): sorted(order[k::count]) for k in range(count)}


def sealed_specs(
    day: Day,
    public: PublicDay,
    crew: Participants,
    start: SplittingStates | None = None,
    journals: Journals | None = None,
    alone: Mapping[int, Floats] | None = None,
) -> list[ProcessSpec]:
    """Return the processes of a day: one a party, some with the sites, and the settlement agent."""
    keys, groups = crew.keys, crew.groups(day)
    homes = {bus: group for group, buses in groups.items() for bus in buses}
    agreement = replace(keys.agreement(crew.name, crew.degree), groups=homes)
    agreed, packed = PackedAgreement.of(agreement), pack_public(public)
    alone = alone or plans_alone(day)

    def spec(node: NodeId, role: str, factory: str, records: str, arguments: Any) -> ProcessSpec:
        journal, key = journals(node) if journals else (None, None)
        return ProcessSpec(
            node=node,
            role=role,
            factory=factory,
            messages="veilgrid.sealed.messages:Message",
            records=records,
            arguments=arguments,
            journal=journal,
            journal_key=key,
        )

    def told(buses: list[int]) -> SiteArguments:
        me = "its own process"
        return SiteArguments(
            agreed,
            packed,
            {bus: pack_site(day.sites[bus]) for bus in buses},
            {bus: octets_of(alone[bus]) for bus in buses},
            {bus: keys.site_seeds[bus].reveal_to(me) for bus in buses},
            {bus: keys.sites[bus].salt_key.reveal_to(me) for bus in buses},
            None if start is None else _part(start, buses),
        )

    parties = [
        spec(
            name,
            "party",
            "veilgrid.deploy.local.progress:build_party",
            "veilgrid.sealed.messages:Record",
            PartyArguments(agreed, packed, bytes(box), crew.patience_ns),
        )
        for name, box in zip(agreement.parties, keys.boxes, strict=True)
    ]
    sites = [
        spec(
            group,
            "site",
            "veilgrid.deploy.local.progress:build_sites",
            "veilgrid.sealed.site.journal_records:SiteRecord",
            told(buses),
        )
        for group, buses in groups.items()
    ]
    seed = keys.agent.seed.reveal_to("its own process")
    paid = AgentArguments(agreed, public.register.unit, seed)
    factory = "veilgrid.sealed.assembly:build_agent"
    return [
        *parties,
        *sites,
        spec(
            AGENT_NODE,
            "operator",
            factory,
            "veilgrid.sealed.site.settlement_agent:AgentRecord",
            paid,
        ),
    ]


def _part(last_states: SplittingStates, buses: list[int]) -> SplittingStates:
    """Return the part of some buses of where sites stood."""
    own = [bus for bus in last_states.own if bus in set(buses)]
    values = doubles_in(last_states.values).reshape(4, len(last_states.own), -1)
    places = [last_states.own.index(bus) for bus in own]
    return SplittingStates(own, np.ascontiguousarray(values[:, places]).tobytes())


def _joined(parts: list[SplittingStates]) -> SplittingStates:
    """Return where all sites stood, from what each process says."""
    pairs = [
        (bus, doubles_in(part.values).reshape(4, len(part.own), -1)[:, place])
        for part in parts
        for place, bus in enumerate(part.own)
    ]
    pairs.sort(key=lambda pair: pair[0])
    values = np.stack([values for _, values in pairs], axis=1)
    return SplittingStates([bus for bus, _ in pairs], octets_of(values))


@dataclass
class SealedDay:
    """A sealed day by processes, while it runs."""

    deployment: Deployment
    roles: dict[NodeId, str]
    _read: dict[NodeId, int] = field(default_factory=dict)
    _restarts: dict[NodeId, int] = field(default_factory=dict)
    _told: dict[NodeId, list[Any]] = field(default_factory=dict)
    _ends: dict[NodeId, Any] = field(default_factory=dict)

    @property
    def processes(self) -> list[dict[str, object]]:
        """What runs: name, role, process id."""
        return [
            {"node": str(node), "role": role, "pid": self.deployment.pid(node)}
            for node, role in self.roles.items()
        ]

    def wait(
        self,
        timeout_s: float,
        watch: Callable[[NodeId, ProgressEvent], None] | None = None,
        restarted: Callable[[NodeId], None] | None = None,
    ) -> bool:
        """Wait until everybody has ended the day; False if time ran out.

        A process that was killed is started again, and goes on from its journal.

        Parameters
        ----------
        timeout_s
            To wait.
        watch
            Called with what processes tell on the way.
        restarted
            Called with the name of a process that was started again.

        Raises
        ------
        RunAborted
            A process ended by itself, or was killed too often.
        """

        def is_over() -> bool:
            for node in self.roles:
                self._take(node, watch)
            gone = [node for node in self.roles if not self.deployment.is_running(node)]
            return len(self._ends) == len(self.roles) or bool(gone)

        while self.deployment.wait_until(is_over, timeout_s):
            if len(self._ends) == len(self.roles):
                return True
            for node in [one for one in self.roles if not self.deployment.is_running(one)]:
                self._restart(node)
                if restarted is not None:
                    restarted(node)
        return False

    def _take(self, node: NodeId, watch: Callable[[NodeId, ProgressEvent], None] | None) -> None:
        fresh = self.deployment.outcomes(node, _ENDS | ProgressEvent, self._read.get(node, 0))
        for one in fresh:
            self._read[node] = self._read.get(node, 0) + 1
            if isinstance(one, _ENDS):
                self._ends[node] = one
                continue
            self._told.setdefault(node, []).append(one)
            if watch is not None:
                watch(node, one)

    def _restart(self, node: NodeId) -> None:
        self._restarts[node] = self._restarts.get(node, 0) + 1
        code, said = self.deployment.ended(node)
        if code >= 0 or self._restarts[node] > RESTARTS_MAX:
            how = f"ended with {code}" if code >= 0 else "was killed too often"
            raise RunAborted(f"process {node} {how}" + (f": {said}" if said else ""))
        self.deployment.restart(node, START_TIMEOUT_S)

    @property
    def operator(self) -> Collected | Stopped:
        """How the day ended for who hears all payments."""
        found = self._ends[AGENT_NODE]
        invariant(isinstance(found, Collected | Stopped), "the operator has no sites")
        return found  # type: ignore[no-any-return]

    def told(self, kind: type) -> list[Any]:
        """Return what processes told of one kind."""
        return [one for said in self._told.values() for one in said if isinstance(one, kind)]

    def stop(self) -> tuple[Driven, list[ProcessResult]]:
        """End all processes; return how the day ended for each, sites together, and their work."""
        results = self.deployment.stop(_ENDS | ProgressEvent)
        ends: dict[NodeId, list[Any]] = {node: [end] for node, end in self._ends.items()}
        sites = [self._ends.get(node) for node, role in self.roles.items() if role == "site"]
        planned = [one for one in sites if isinstance(one, SiteOutcome)]
        if len(planned) == len(sites):
            ends[SITES] = [_together(planned)]
        driven = Driven(
            ends,
            sum(one.frames_sent for one in results),
            sum(one.octets_sent for one in results),
        )
        return driven, results


def _together(ends: list[SiteOutcome]) -> SiteOutcome:
    """Return how a day ended for the sites of several processes."""

    def of(name: str) -> Any:
        return {bus: value for one in ends for bus, value in getattr(one, name).items()}

    return SiteOutcome(
        setpoints=of("setpoints"),
        payments=of("payments"),
        own_costs=of("own_costs"),
        price_p=of("price_p"),
        price_q=of("price_q"),
        public=ends[0].public,
    )


@contextmanager
def deployed(
    day: Day,
    public: PublicDay,
    crew: Participants,
    *,
    start: SplittingStates | None = None,
    journals: Journals | None = None,
    wiring: Wiring | None = None,
    tell: Callable[[str], None] | None = None,
    alone: Mapping[int, Floats] | None = None,
) -> Iterator[SealedDay]:
    """Start a day by processes; leaving ends each that was started, by its pid."""
    specs = sealed_specs(day, public, crew, start, journals, alone)
    compile_kernels(tell)
    with Deployment(specs, wiring=wiring) as deployment:
        deployment.start(START_TIMEOUT_S)
        yield SealedDay(deployment, {spec.node: spec.role for spec in specs})


def compile_kernels(tell: Callable[[str], None] | None = None) -> None:
    """Compile the kernels of secure computation here, unless that was done before.

    Parties that are started without them would all compile the same.
    """
    from veilgrid.mpc.field import prime
    from veilgrid.mpc.session.workload import warm_up

    where = Path(prime.multiply.stats.cache_path)  # type: ignore[attr-defined]
    if not any(where.glob(_KERNELS)):
        if tell is not None:
            tell("compiling the kernels of secure computation, once per installation")
        warm_up()


@dataclass(frozen=True, kw_only=True)
class ByProcesses:
    """Plans sealed days by processes of this machine; :func:`plan_day` takes it as ``drive``.

    Attributes
    ----------
    tell
        Called with lines for a person.
    crew
        Keys and name of the day; ``None`` = fresh ones.
    journals
        Where processes keep what they need to go on; ``None`` = nowhere, once the day is over.
    kept
        Called when all parties keep the committed bids, with how many there are.

    Crew and journals are of the first day that is planned; another one, where the first came to no
    plan, has keys of its own and keeps nothing.
    """

    tell: Callable[[str], None]
    site_processes: int = SITE_PROCESSES
    crew: Participants | None = None
    journals: Journals | None = None
    kept: Callable[[int], None] | None = None
    _planned: list[str] = field(default_factory=list)

    def __call__(
        self,
        day: Day,
        limits: Limits,
        start: object,
        progress: ProgressSink | None,
        randomness: Randomness | None = None,
        alone: Mapping[int, Floats] | None = None,
    ) -> Coordination:
        """Plan a day as :func:`veilgrid.sealed.scheme.plan_sealed` does, and record it."""
        draw, public = randomness or SystemRandomness(), PublicDay.of(day, limits, SETTINGS)
        crew, journals, kept = self.crew, self.journals, self.kept
        if crew is None or self._planned:
            more = {"site_processes": self.site_processes}
            crew, journals, kept = Participants.drawn(3, len(day.sites), draw, **more), None, None
        self._planned.append(day.name)
        watch = _Watch(public.register.unit, progress, kept, len(crew.keys.boxes))
        fitted = Start.fitted(start, day)
        with deployed(
            day, public, crew, start=fitted, journals=journals, tell=self.tell, alone=alone
        ) as sealed:
            self.tell(f"{day.name}: {_names(sealed.processes)}")
            try:
                while not sealed.wait(60.0, watch, self._restarted):
                    pass
            except Interrupted:
                return blank(day, RunStatus.ABORTED, watch.history)
            driven, _ = sealed.stop()
        found = coordination_of(day, driven, SITES, public.register.unit, limits)
        if found.status is not RunStatus.CONVERGED:
            return found
        stood = [one.last_states for one in sealed.told(FinalState)]
        if day.flexible and len(stood) == len(crew.groups(day)):
            found = replace(found, warm=Start.of(day, _joined(stood)))
        salts = {bus: keys.salt(crew.name, bus) for bus, keys in crew.keys.sites.items()}
        digests: Mapping[int, bytes] = sealed.told(BidsGathered)[-1].digests
        return on_ledger(day, found, digests, salts, draw)

    def _restarted(self, node: NodeId) -> None:
        self.tell(f"{node} was killed; it is started again and goes on from its journal")


def _names(processes: list[dict[str, object]]) -> str:
    """Name processes in a line."""
    return "processes " + ", ".join(f"{one['node']} ({one['pid']})" for one in processes)


class _Watch:
    """Passes on iterations as one party tells them, and once that all parties keep the bids."""

    def __init__(
        self,
        unit: float,
        progress: ProgressSink | None,
        kept: Callable[[int], None] | None,
        party_count: int,
    ) -> None:
        self._unit, self._progress, self._kept = unit, progress, kept
        self._party_count, self._keepers = party_count, set[NodeId]()
        self.history: list[Progress] = []

    def __call__(self, node: NodeId, told: ProgressEvent) -> None:
        """Take what a process tells."""
        match told:
            case BidsGathered(digests):
                self._keepers.add(node)
                if self._kept is not None and len(self._keepers) == self._party_count:
                    self._kept(len(digests))
                    self._kept = None
            case Iterated(iteration, cost, gap, residual) if node == "party-1":
                unit = self._unit
                self.history.append(Progress(iteration, residual, gap * unit, cost * unit))
                if self._progress is not None:
                    self._progress(self.history[-1])


@dataclass(frozen=True)
class SealedRun:
    """A sealed day by processes, measured.

    Attributes
    ----------
    seconds
        From the start of the machines to the last site's result; processes were up before.
    octets_a_party
        Most that any party sent.
    peak_megabytes
        Largest resident size of any process.
    rounds, trips
        Of secure computation; and messages that waited for one another, one way each.
    processor_seconds
        Of the busiest party, and of the process of sites; each with about 1.5 s of start-up.
    """

    coordination: Coordination
    seconds: float
    octets_a_party: int
    peak_megabytes: float
    rounds: int
    trips: int
    processor_seconds: tuple[float, float]


def run_sealed(
    day: Day,
    limits: Limits,
    *,
    party_count: int = 3,
    degree: int = 1,
    timeout_s: float = 900.0,
    wiring: Wiring | None = None,
    settings: ExchangeSettings = SETTINGS,
) -> SealedRun:
    """Plan a day under `sealed` by processes, one of them with all sites, and measure it.

    Raises
    ------
    RunAborted
        The parties ended without a result; names the culprit where one is known.
    """
    check_size(day)
    public = PublicDay.of(day, limits, settings)
    crew = Participants.drawn(party_count, len(day.sites), SystemRandomness(), degree=degree)
    with deployed(day, public, crew, wiring=wiring) as sealed:
        if not sealed.wait(timeout_s):
            raise RunAborted(f"the day did not end in {timeout_s:.0f} s")
        driven, results = sealed.stop()
    coordination = coordination_of(day, driven, SITES, public.register.unit, limits)
    parties = [one for one in results if one.node not in (SITES, AGENT_NODE)]
    ended = next(one for one in driven.outcomes[parties[0].node])
    invariant(isinstance(ended, DayEnded), "a day with a result was ended by its parties")
    return SealedRun(
        coordination=coordination,
        seconds=max(one.seconds for one in results),
        octets_a_party=max(one.octets_sent for one in parties),
        peak_megabytes=max(one.peak_memory_octets for one in results) / 1e6,
        rounds=ended.round_count,
        trips=ended.trip_count,
        processor_seconds=(
            max(one.processor_seconds for one in parties),
            max(one.processor_seconds for one in results if one.node == SITES),
        ),
    )
