"""Off-ledger messages for following a day's records and for attestation."""

import msgspec

from veilgrid.ledger.pbft.messages import MESSAGES as LEDGER_MESSAGES
from veilgrid.ledger.pbft.wal_records import Answered, Asked


class Bulletin(msgspec.Struct, frozen=True, tag=True):
    """Executed records from a given position on, as reported by one validator."""

    first: int
    records: tuple[bytes, ...]


class FetchRecords(msgspec.Struct, frozen=True, tag=True):
    """A follower asks for records from this position on."""

    first: int


class Challenge(msgspec.Struct, frozen=True, tag=True):
    """A validator's request for attestation evidence, with its nonce."""

    who: str
    nonce: bytes


class Shown(msgspec.Struct, frozen=True, tag=True):
    """Attestation evidence for ``who``, bound to the process's key and the validator's nonce."""

    who: str
    nonce: bytes
    evidence: bytes


MESSAGES = LEDGER_MESSAGES | Bulletin | FetchRecords | Challenge | Shown
"""The message types that every day on a ledger uses."""


class ClientRecord(msgspec.Struct, frozen=True, tag="Seated"):
    """A journal record of one of the process's ledger clients."""

    client: str
    record: Asked | Answered
