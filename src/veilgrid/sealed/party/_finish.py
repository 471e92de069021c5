"""The outcome of a sealed day at one party, and each recipient's part of it [sealed 4.6].

In the `sealed` scheme, sites secret-share their data among computing parties, which plan a day by
ADMM under MPC. The *settlement agent* collects and pays out the sites' payments. The *agreement*
lists the day's participants, their keys and ``degree``, the number of parties that may be corrupt.
With four parties, each attempt runs on three; the fourth is the *standby*.
"""

from dataclasses import dataclass, field

import msgspec

from veilgrid.machine import NodeId, Received, Send
from veilgrid.sealed.iteration.inputs import AGENT
from veilgrid.sealed.messages import Agreement, DayEnded, DayOver, Rejoined, Stopped
from veilgrid.sealed.party.attempts import listeners_of


def outputs_for(agreement: Agreement, name: NodeId, outputs: dict[int, bytes]) -> dict[int, bytes]:
    """Return the masked outputs that are meant for one process; parties receive all of them."""
    processes = {**agreement.groups, AGENT: agreement.agent}
    is_party = name in agreement.parties
    return {bus: data for bus, data in outputs.items() if is_party or processes[bus] == name}


def end_notice(agreement: Agreement, name: NodeId, over: DayOver) -> Send:
    """Return the message that notifies one process of how the day ended."""
    return Send(name, msgspec.structs.replace(over, own=outputs_for(agreement, name, over.own)))


def is_late_request(agreement: Agreement, event: Received) -> bool:
    """Return whether a message comes from a restarted process that missed the end of the day."""
    match event:
        case Received(sender, Rejoined()):
            return sender in listeners_of(agreement)
        case Received(sender, Stopped(is_lost=True)):
            return sender in agreement.parties
        case _:
            return False


@dataclass
class Ending:
    """One party's knowledge of how the day ended.

    Attributes
    ----------
    result
        The result, or ``None`` if the day has not ended or ended without one.
    reports
        The outcome that each other party has reported after this party's restart.
    """

    result: DayEnded | None = None
    reports: dict[NodeId, DayOver] = field(default_factory=dict)

    def keep(self, over: DayOver, round_count: int, trip_count: int, spare: str) -> DayEnded:
        """Store the outcome, for processes that come back later."""
        public = msgspec.msgpack.decode(over.public)
        self.result = DayEnded(public, round_count, trip_count, over, spare)
        return self.result

    def reaches_quorum(self, agreement: Agreement, sender: NodeId, over: DayOver) -> bool:
        """Record a party's report, and return whether more than ``degree`` parties agree on it."""
        self.reports[sender] = over
        return list(self.reports.values()).count(over) > agreement.degree
