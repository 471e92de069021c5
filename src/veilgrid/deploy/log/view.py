"""The state of the community's log, and the questions that it answers [log 1].

A *position* counts the operations that have been accepted. Queries with ``at`` ignore what was
accepted later, so that processes which read a closed topic at different times derive the same.
"""

from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

import msgspec
from msgspec.structs import replace

from veilgrid.deploy.deployment_file import DeploymentFile, ProcessEntry
from veilgrid.deploy.log.records import (
    Change,
    ChangeCharter,
    Charter,
    Join,
    Move,
    Remove,
    ReplaceKey,
    Topic,
    TopicKind,
    corrupt_max,
    quorum,
)


class _Part(msgspec.Struct, frozen=True, omit_defaults=True):
    """The base of the parts of the state. None of them is ever modified in place."""


class Enacted(_Part, frozen=True):
    """An approved charter. The first one has an empty ``start_day``."""

    charter: Charter
    start_day: str
    position: int
    approvers: tuple[str, ...]


class Membership(_Part, frozen=True):
    """A member from ``first_day`` until the day before ``end_day``.

    ``first_day`` is empty for a founder, and ``end_day`` until the member leaves. ``new_keys`` are
    the keys that have replaced that of ``join``, each with its position. ``gaps`` are the
    end and the next first day for each time that it has left and returned.
    """

    join: Join
    first_day: str
    approvers: tuple[str, ...]
    end_day: str = ""
    new_keys: tuple[tuple[int, str], ...] = ()
    gaps: tuple[tuple[str, str], ...] = ()

    def includes(self, day: str) -> bool:
        """Return whether it is a member on a day."""
        is_away = any(start <= day < end for start, end in self.gaps)
        return self.first_day <= day and (not self.end_day or day < self.end_day) and not is_away

    def entry(self, at: int | None = None) -> ProcessEntry:
        """Return the member's site process, with its latest key."""
        keys = [key for position, key in self.new_keys if at is None or position <= at]
        key = keys[-1] if keys else self.join.verify_key
        return ProcessEntry(node=self.join.node, role="site", verify_key=key, buses=self.join.buses)


class Proposal(_Part, frozen=True):
    """A change that waits for approvals since ``day``."""

    change: Change
    proposer: str
    day: str
    approvers: tuple[str, ...]


class Decision(_Part, frozen=True):
    """The value that t + 1 parties have reported."""

    value: bytes
    position: int


class TopicState(_Part, frozen=True):
    """The submissions to a topic by sender, and the parties' votes.

    Attributes
    ----------
    closed_at
        The position at which a quorum has closed it; None while it is open.
    reports
        The digest of each party's report, until the value is decided.
    """

    topic: Topic
    submissions: dict[str, bytes] = {}
    closers: tuple[str, ...] = ()
    closed_at: int | None = None
    reports: dict[str, bytes] = {}

    @property
    def is_closed(self) -> bool:
        """Whether the submissions are final."""
        return self.closed_at is not None


class LogState(_Part, frozen=True):
    """Everything that the log has established.

    Attributes
    ----------
    founders
        The operator and the parties of the first configuration, as name, role and key.
    time_s
        The latest time that the clocks of a quorum of parties have reached.
    clocks
        The time in each party's last operation.
    founded_day
        The day of the founding. Earlier days are known only from stored daily inputs.
    planned_day
        The last day for which a planning run or its limit has been closed.
    proposals
        The pending changes by their digest.
    """

    founders: tuple[tuple[str, str, str], ...]
    position: int = 0
    time_s: int = 0
    clocks: dict[str, int] = {}
    founded_day: str = ""
    planned_day: str = ""
    charters: tuple[Enacted, ...] = ()
    moves: tuple[tuple[int, Move], ...] = ()
    members: dict[str, Membership] = {}
    proposals: dict[bytes, Proposal] = {}
    topics: dict[str, TopicState] = {}
    decisions: dict[str, Decision] = {}

    @property
    def is_founded(self) -> bool:
        """Whether there is a charter. Without one, no query about a day can be answered."""
        return bool(self.charters)

    @property
    def zone(self) -> str:
        """The community's time zone, which never changes."""
        return self.charters[0].charter.deployment.zone if self.charters else "UTC"

    @property
    def today(self) -> str:
        """The day according to the parties' clocks."""
        return self.day_at(self.time_s)

    @property
    def next_open_day(self) -> str:
        """The first day whose members and rules can still change."""
        return add_days(max(self.today, self.planned_day), 1)

    def day_at(self, time_s: float) -> str:
        """Return the community's local date at a time."""
        return datetime.fromtimestamp(time_s, ZoneInfo(self.zone)).date().isoformat()

    def charter_on(self, day: str) -> Charter:
        """Return the charter in force on a day. It is final before `next_open_day`."""
        return next(item.charter for item in reversed(self.charters) if item.start_day <= day)

    def upcoming_charters(self, day: str) -> list[Enacted]:
        """Return the approved charters that start after a day."""
        return [item for item in self.charters if item.start_day > day]

    def members_on(self, day: str) -> list[Membership]:
        """Return the members with their own process. They are final before `next_open_day`."""
        return [member for member in self.members.values() if member.includes(day)]

    def deployment_on(self, day: str, at: int | None = None) -> DeploymentFile:
        """Return the settings and all processes of a day, as a membership file would list them."""
        charter = self.charter_on(day)
        members = [member.entry(at) for member in self.members_on(day)]
        entries = [self.moved(entry, at) for entry in charter.deployment.process]
        hosts = [entry for entry in entries if entry.role == "site"]
        taken = {bus for entry in members for bus in entry.buses}
        for index, host in enumerate(hosts):
            others = {bus for entry in hosts[1:] for bus in entry.buses}
            buses = host.buses if index else [bus for bus in charter.buses if bus not in others]
            vacant = tuple(bus for bus in buses if bus not in taken)
            entries[entries.index(host)] = replace(host, buses=vacant)
        return replace(charter.deployment, process=(*entries, *members))

    def processes(self) -> dict[str, ProcessEntry]:
        """Return the processes that may sign operations: today's, and all members ever admitted."""
        if not self.is_founded:
            return {
                node: ProcessEntry(
                    node=node, role="party" if role == "party" else "operator", verify_key=key
                )
                for node, role, key in self.founders
            }
        entries = {node: member.entry() for node, member in self.members.items()}
        return entries | {entry.node: entry for entry in self.deployment_on(self.today).process}

    def candidates(self) -> dict[str, ProcessEntry]:
        """Return the processes of pending joins and coming charters, which may read the log."""
        entries = list[ProcessEntry]()
        for proposal in self.proposals.values():
            match proposal.change:
                case Join(node, key, buses):
                    entries.append(
                        ProcessEntry(node=node, role="site", verify_key=key, buses=buses)
                    )
                case ChangeCharter(charter):
                    entries += charter.deployment.process
        for item in self.upcoming_charters(self.today):
            entries += item.charter.deployment.process
        return {entry.node: self.moved(entry) for entry in entries}

    def parties(self) -> tuple[str, ...]:
        """Return the parties whose votes count today."""
        if not self.is_founded:
            return tuple(node for node, role, _ in self.founders if role == "party")
        return tuple(entry.node for entry in self.charter_on(self.today).parties)

    def topic(self, topic: Topic) -> TopicState:
        """Return the state of a topic; it is empty if nobody has contributed or it is too old."""
        return self.topics.get(topic.key) or TopicState(topic)

    def topics_of(self, kind: TopicKind) -> list[TopicState]:
        """Return the topics of a kind, in the order in which they were opened."""
        return [state for state in self.topics.values() if state.topic.kind == kind]

    def decided(self, topic: Topic, at: int | None = None) -> bytes | None:
        """Return the value that t + 1 parties have reported, if there is one."""
        decision = self.decisions.get(topic.key)
        return decision.value if decision and (at is None or decision.position <= at) else None

    def approvals(self, proposal: Proposal) -> tuple[int, int]:
        """Return how many approvals of a change count, and how many it needs [log 2]."""
        parties, change = self.parties(), proposal.change
        by_parties = sum(node in parties for node in proposal.approvers), quorum(len(parties))
        if not isinstance(change, Join | ReplaceKey | Remove):
            return by_parties
        charter = self.charter_on(self.today)
        needed = charter.deployment.join_approvals
        if isinstance(change, Remove) and needed > 1:
            return by_parties
        names = {entry.node: entry.organisation or entry.node for entry in charter.parties}
        # A new key can fetch a member's statements, and a member that is re-admitted is billed.
        if change.node in self.members and not isinstance(change, Remove):
            needed = max(needed, min(corrupt_max(len(parties)) + 1, len(set(names.values()))))
        operator = charter.operator
        if needed == 1 or operator.organisation in names.values():
            # Otherwise it is unknown which party the operator runs, and it might count twice.
            names[operator.node] = operator.organisation
        return len({names[node] for node in proposal.approvers if node in names}), needed

    def moved(self, entry: ProcessEntry, at: int | None = None) -> ProcessEntry:
        """Return a process of a charter with its latest address."""
        for position, move in reversed(self.moves):
            if move.node == entry.node and (at is None or position <= at):
                return replace(entry, host=move.host, port=move.port)
        return entry


def add_days(day: str, count: int) -> str:
    """Return the date ``count`` days later."""
    return (date.fromisoformat(day) + timedelta(days=count)).isoformat()
