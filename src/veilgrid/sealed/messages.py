"""What sites and parties of a sealed day say to each other [sealed 4.1]."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from veilgrid.machine import NodeId
from veilgrid.mpc.messages import Message as Inner
from veilgrid.mpc.messages import Submission


class Notice(msgspec.Struct, frozen=True, tag=True):
    """A party's word on what a task opened; sites believe ``degree + 1`` equal ones.

    Attributes
    ----------
    task
        Its number.
    result
        What opened to all, encoded.
    own
        By bus of the receiver, what opened behind the pads of its site [sealed 3.4].
    """

    day: bytes
    task: int
    result: bytes
    own: dict[int, bytes] = {}
    attempt: int = 0


class Rejoined(msgspec.Struct, frozen=True, tag=True):
    """A process of sites, or the settlement agent, has started and asks for the state of the day.

    Attributes
    ----------
    attempt
        The attempt in which it took part before the restart; it asks for a later one.
    is_new
        Whether it has not bid yet, and only lacks the parties' keys of the day.
    group, nonce, signature
        After a restart of a process of sites: its name, a fresh random number, and its signature
        (:mod:`veilgrid.sealed.restart`).
    """

    day: bytes
    attempt: int
    is_new: bool = False
    group: str = ""
    nonce: bytes = b""
    signature: bytes = b""


class Stopped(msgspec.Struct, frozen=True, tag=True):
    """A party ended a task without a result: the day stops, or is attempted again.

    Attributes
    ----------
    attempt
        In which attempt.
    is_lost
        Whether somebody was only silent: with all parties back, the day can be attempted again.
    is_silence
        Whether it is for somebody's silence; what was proved everybody finds out by itself.
    cause
        The word of another party for which this one stopped, encoded; empty if of its own accord.
    signature
        The party's signature on all other fields.
    restart
        The signed request of the process of sites whose restart is the reason, if any.
    """

    day: bytes
    task: int
    reason: str
    culprits: list[str]
    attempt: int = 0
    is_lost: bool = False
    is_silence: bool = False
    cause: bytes = b""
    signature: bytes = b""
    restart: Rejoined | None = None


class Again(msgspec.Struct, frozen=True, tag=True):
    """A party's word to sites that the day begins again; they believe ``degree + 1`` equal ones.

    Attributes
    ----------
    attempt
        The one that begins.
    is_from_bids
        Whether gate closure was not over yet.
    bids
        What gate closure opened, for sites that have started again; empty if it was not over.
    """

    day: bytes
    attempt: int
    is_from_bids: bool
    bids: bytes = b""


class DayOver(msgspec.Struct, frozen=True, tag="Over"):
    """A party's word to who comes back late: the day has ended, and this is what opened.

    Attributes
    ----------
    task
        The number after the last one's.
    own
        What opened in the task before, behind the pads of the receiver's sites.
    """

    day: bytes
    attempt: int
    task: int
    public: bytes
    own: dict[int, bytes] = {}


class DayKey(msgspec.Struct, frozen=True, tag=True):
    """A party's public key for messages of this day, from itself or passed on."""

    day: bytes
    party: str
    key: bytes


class DayKeyKept(msgspec.Struct, frozen=True, tag="Keyed"):
    """Record of a party: its key for messages of this day. Secret."""

    key: bytes


class Began(msgspec.Struct, frozen=True, tag=True):
    """Record of a party or of sites: they take part in an attempt from now on.

    Attributes
    ----------
    returned
        Processes of sites that had the day begin again, once for each time.
    bids
        Of sites: digest of each one's committed message, by bus.
    seeds
        Of sites: the seeds of each one's committed message, by bus. Secret.
    is_from_bids
        Of a party: gate closure begins anew, and what was committed to before does not count.
    nonces
        At a party: the nonce of each restart in ``returned``.
    submissions
        At sites that bid to four parties: the bids, which are sent again after a restart.
    """

    attempt: int
    returned: list[str] = []
    bids: dict[int, bytes] = {}
    seeds: dict[int, bytes] = {}
    is_from_bids: bool = False
    nonces: list[bytes] = []
    submissions: list[Submission] = []


class Collecting(msgspec.Struct, frozen=True, tag=True):
    """Record of the settlement agent: its part of gate closure in an attempt.

    Attributes
    ----------
    seeds
        What its pads come from. Secret.
    submission
        What it sent; sent again after a restart, nobody can tell the difference.
    """

    attempt: int
    seeds: bytes
    submission: Submission


class Collected(msgspec.Struct, frozen=True, tag=True):
    """How a day ended for the settlement agent.

    Attributes
    ----------
    payments : by bus, currency
        Positive: the site pays; negative: it is paid.
    public
        What the certificate opened to all.
    """

    payments: dict[int, float]
    public: dict[str, Any]


class BidsCommitted(msgspec.Struct, frozen=True, tag="Committed"):
    """Record of a party: gate closure is over, and this is what sites committed to.

    Attributes
    ----------
    session
        Of the task in which they did.
    result
        What opened.
    shown
        Client, set and seed where this party could not read its box, and another showed the seed.
    """

    session: bytes
    submissions: list[Submission]
    result: bytes
    shown: list[tuple[str, tuple[int, ...], bytes]] = []


class SplittingStates(msgspec.Struct, frozen=True, tag="Wished"):
    """Record of sites: where they stood, so that another attempt need not begin far off.

    Attributes
    ----------
    own
        Their buses.
    values : (active state, reactive state, active price, reactive price; site, interval)
        Octets of float64, per-unit and currency per per-unit. Secret, like the sites' data.
    """

    own: list[int]
    values: bytes


class LogMessage(msgspec.Struct, frozen=True, tag=True):
    """An encoded pBFT message of the log in which four parties agree on attempts."""

    payload: bytes


class LogRecord(msgspec.Struct, frozen=True, tag=True):
    """An encoded journal record of that log."""

    payload: bytes


class AttemptResult(msgspec.Struct, frozen=True, tag=True):
    """The result of a finished attempt of four parties, as a message and as a journal record.

    Attributes
    ----------
    last_result
        The public output of the last task.
    bid_digests
        The digest of each committed bid that counted, by bus.
    """

    over: DayOver
    last_result: bytes
    bid_digests: dict[int, bytes]


class FetchResult(msgspec.Struct, frozen=True, tag=True):
    """A party asks the others for the :class:`AttemptResult` with this digest."""

    digest: bytes


Message = (
    Inner
    | Notice
    | Stopped
    | Again
    | Rejoined
    | DayOver
    | DayKey
    | LogMessage
    | AttemptResult
    | FetchResult
)


class DayEnded(msgspec.Struct, frozen=True, tag=True):
    """A party's last word: what opened over the whole day.

    Attributes
    ----------
    round_count
        Of secure computation.
    trip_count
        Messages that waited for one another: one a round, and one to and one from the sites of
        each task in which they speak.
    over
        What it tells who comes back late, of all sites.
    spare
        With four parties, the one that sat out the attempt that counts.
    """

    public: dict[str, Any]
    round_count: int
    trip_count: int
    over: DayOver
    spare: str = ""


Record = Began | DayKeyKept | BidsCommitted | DayEnded | LogRecord | AttemptResult


@dataclass(frozen=True)
class Agreement:
    """Who takes part in a sealed day, and with which keys; public.

    Attributes
    ----------
    day
        Name of the day, unique for these participants.
    parties
        In the agreed order.
    degree
        Parties that may collude without learning anything.
    box_keys
        The parties' public encryption keys, in order.
    site_keys
        Public signature key of each bus's site.
    groups
        Where the site of a bus listens.
    agent, agent_key
        To whom all payments open, and its public signature key; ``None`` = to nobody but the sites.
    attempt
        From 0; with one more for each time that the coordination begins again after a loss.
    """

    day: bytes
    parties: tuple[NodeId, ...]
    degree: int
    box_keys: tuple[bytes, ...]
    site_keys: Mapping[int, bytes]
    groups: Mapping[int, NodeId]
    attempt: int = 0
    agent: NodeId | None = None
    agent_key: bytes = b""

    def session(self, task: int) -> bytes:
        """Return the session of a task: what is said in it counts in no other."""
        head = b"veilgrid sealed day %d:%s|%d" % (len(self.day), self.day, task)
        if self.attempt:
            head += b"|%d" % self.attempt
        return hashlib.sha256(head).digest()
