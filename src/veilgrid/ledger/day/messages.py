"""What participants of a day tell each other about its ledger: records to follow, and evidence."""

import msgspec

from veilgrid.ledger.pbft.messages import MESSAGES as LEDGER_MESSAGES
from veilgrid.ledger.pbft.wal_records import Answered, Asked


class Bulletin(msgspec.Struct, frozen=True, tag=True):
    """Executed records from a position on, as one validator has them."""

    first: int
    records: tuple[bytes, ...]


class FetchRecords(msgspec.Struct, frozen=True, tag=True):
    """A follower asks for records from this position on."""

    first: int


class Challenge(msgspec.Struct, frozen=True, tag=True):
    """A validator asks for evidence of attestation; the nonce is its own."""

    who: str
    nonce: bytes


class Shown(msgspec.Struct, frozen=True, tag=True):
    """Evidence of a process for ``who``, bound to its key and to the validator's nonce."""

    who: str
    nonce: bytes
    evidence: bytes


MESSAGES = LEDGER_MESSAGES | Bulletin | FetchRecords | Challenge | Shown
"""The union that crosses the links of any day on a ledger."""


class ClientRecord(msgspec.Struct, frozen=True, tag="Seated"):
    """A record of one of the ledger clients that a process holds."""

    client: str
    record: Asked | Answered
