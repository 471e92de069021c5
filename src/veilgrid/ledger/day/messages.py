"""Off-ledger messages for following the ledger's records and for attestation."""

import msgspec

from veilgrid.ledger.pbft.messages import MESSAGES as LEDGER_MESSAGES
from veilgrid.ledger.pbft.wal_records import RequestSent, ResultReceived


class RecordAnnouncement(msgspec.Struct, frozen=True, tag="Bulletin"):
    """Executed records from a given position on, as reported by one validator."""

    first: int
    records: tuple[bytes, ...]


class FetchRecords(msgspec.Struct, frozen=True, tag=True):
    """A request for the records from this position on, by a process without a replica."""

    first: int


class Challenge(msgspec.Struct, frozen=True, tag=True):
    """A validator's request for attestation evidence, with its nonce."""

    participant: str = msgspec.field(name="who")
    nonce: bytes


class EvidenceResponse(msgspec.Struct, frozen=True, tag="Shown"):
    """A participant's attestation evidence, bound to its process's key and a validator's nonce."""

    participant: str = msgspec.field(name="who")
    nonce: bytes
    evidence: bytes


MESSAGES = LEDGER_MESSAGES | RecordAnnouncement | FetchRecords | Challenge | EvidenceResponse
"""The message types that every scheme with a ledger uses."""


class ClientRecord(msgspec.Struct, frozen=True, tag="Seated"):
    """A journal record of one of the process's ledger clients."""

    client: str
    record: RequestSent | ResultReceived
