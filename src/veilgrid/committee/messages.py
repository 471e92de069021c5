"""What organisations of a standing committee say to each other, beside the rounds of [mpc 11]."""

import msgspec

from veilgrid.committee.dp_budget import Charged
from veilgrid.committee.reputation import ReputationsUpdated
from veilgrid.mpc.inputs.registered_keys import Registration
from veilgrid.mpc.session import messages
from veilgrid.mpc.session.coordinator import Called, Concluded
from veilgrid.source.messages import Answer, Enrolment, Joining, Opening, Reading


class RoundTime(msgspec.Struct, frozen=True, tag="Moment"):
    """The coordinator says for which interval a round is, before it calls it.

    Attributes
    ----------
    last
        Where the committee learns from round to round: the last figure, as it was published.
    """

    number: int
    time_s: int
    last: bytes = b""


class RollCall(msgspec.Struct, frozen=True, tag="Asked"):
    """The coordinator asks who was silent in a round whether it is there again."""

    number: int


class Joined(msgspec.Struct, frozen=True, tag=True):
    """A source's keys for the parties that compute together; also a record of who has them."""

    members: tuple[int, ...]
    degree: int
    enrolment: Enrolment
    registration: Registration


class Admitted(msgspec.Struct, frozen=True, tag=True):
    """A party has a source's keys, or says in ``reason`` why it does not take them."""

    members: tuple[int, ...]
    degree: int
    source: str
    reason: str
    receipt: bytes = b""


class Entry(msgspec.Struct, frozen=True, tag=True):
    """A party takes part in a round, and signs that for the sources.

    Attributes
    ----------
    former
        Where readings are held: the session from which it has them; empty if it has none.
    """

    number: int
    session: bytes
    members: tuple[int, ...]
    degree: int
    signature: bytes
    former: bytes = b""


class PartyFigure(msgspec.Struct, frozen=True, tag="Found"):
    """A party's figure of a round, signed."""

    number: int
    figure: bytes
    signature: bytes
    summary_signature: bytes = b""


class Published(msgspec.Struct, frozen=True, tag=True):
    """A figure that more parties have signed than may be corrupt: one line of a file of results."""

    number: int
    line: bytes


Message = (
    messages.Message | RoundTime | RollCall | Joined | Admitted | Entry | PartyFigure | Published
)
PartyRecord = messages.Record | Joined | Charged | ReputationsUpdated
CoordinatorRecord = Called | Concluded | Joined | Charged | Published


class Due(msgspec.Struct, frozen=True):
    """An interval has ended: a process says so to its machine, which has no clock."""

    time_s: int


class Requested(msgspec.Struct, frozen=True):
    """An organisation asks for a figure between two intervals."""

    time_s: int


class Handed(msgspec.Struct, frozen=True):
    """A source has sent something; the answer carries the same ticket."""

    ticket: int
    message: Joining | Reading


class RoundOpened(msgspec.Struct, frozen=True):
    """A round takes readings now."""

    opening: Opening


class RoundClosed(msgspec.Struct, frozen=True):
    """A round takes no more readings; of ``held`` it has new ones, which count on."""

    held: tuple[str, ...] = ()


class Lapsed(msgspec.Struct, frozen=True):
    """The readings of these sources are held no more."""

    sources: tuple[str, ...]


class SourceAnswer(msgspec.Struct, frozen=True):
    """An answer for one source."""

    ticket: int
    source: str
    answer: Answer


class RoundOver(msgspec.Struct, frozen=True):
    """An answer for everybody who has sent something in a round, by ticket."""

    session: bytes
    answer: Answer
    tickets: tuple[int, ...] = ()


class Failed(msgspec.Struct, frozen=True):
    """An interval has no figure; if it is not final, another round is tried for it."""

    time_s: int
    reason: str
    is_final: bool = True
