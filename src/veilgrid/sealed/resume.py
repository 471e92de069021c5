"""What a program that starts a whole sealed day keeps, so that another can go on [sealed 4.6].

Machines persist their own records; who starts them all has everybody's keys as well. All of it is
as secret as the sites' data and belongs into encrypted journals.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec
from nacl.public import PrivateKey

from veilgrid.machine import NodeId
from veilgrid.sealed.iteration.inputs import AGENT, BID, client_of
from veilgrid.sealed.keys import Keys, SiteKeys
from veilgrid.sealed.messages import Began, BidsCommitted, DayEnded, Record
from veilgrid.sealed.party.attempts import ATTEMPTS_MAX
from veilgrid.sealed.scheme import Incarnation
from veilgrid.sealed.site.journal_records import SiteRecord
from veilgrid.sealed.site.settlement_agent import AgentRecord
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signer

_KEEPER: Final = "own encrypted journal"


class DayBegun(msgspec.Struct, frozen=True, tag="Opened"):
    """First record: what is planned, the day's name and everybody's keys. Secret.

    Attributes
    ----------
    digest
        Of the scenario: another one cannot be gone on with.
    sites, salts : by bus
        Seeds of signature keys; keys of salts.
    agent
        Seed of its signature key.
    site_processes
        How many processes the sites share; 0 = one program plays everybody.
    """

    digest: bytes
    day: bytes
    boxes: list[bytes]
    signers: list[bytes]
    sites: dict[int, bytes]
    salts: dict[int, bytes]
    agent: bytes = msgspec.field(name="payer")
    site_processes: int = 0

    @classmethod
    def drawn(
        cls,
        digest: bytes,
        site_count: int,
        randomness: Randomness,
        party_count: int = 3,
        site_processes: int = 0,
    ) -> "DayBegun":
        """Draw everything for a new day."""
        keys = Keys.drawn(party_count, site_count, randomness)
        return cls(
            digest,
            Incarnation.name(randomness),
            [bytes(box) for box in keys.boxes],
            [one.seed.reveal_to(_KEEPER) for one in keys.signers],
            {bus: seed.reveal_to(_KEEPER) for bus, seed in keys.site_seeds.items()},
            {bus: one.salt_key.reveal_to(_KEEPER) for bus, one in keys.sites.items()},
            keys.agent.seed.reveal_to(_KEEPER),
            site_processes,
        )

    def keys(self) -> Keys:
        """Return everybody's keys."""
        seeds = {bus: Secret(seed) for bus, seed in self.sites.items()}
        return Keys(
            tuple(PrivateKey(box) for box in self.boxes),
            tuple(Signer(Secret(seed)) for seed in self.signers),
            {bus: SiteKeys(Signer(seed), Secret(self.salts[bus])) for bus, seed in seeds.items()},
            seeds,
            Signer(Secret(self.agent)),
        )

    def incarnation(
        self, records: Mapping[NodeId, Sequence[Any]], keep: Callable[[NodeId, Any], None]
    ) -> Incarnation:
        """Return how the day goes on from here, played by one program."""
        return Incarnation(self.keys(), self.day, records, keep)


Machines = Record | SiteRecord | AgentRecord
"""What machines of a sealed day persist."""


class MachineRecord(msgspec.Struct, frozen=True, tag="Told"):
    """A record of one machine, in journals of earlier versions."""

    node: str
    record: Machines


Kept = DayBegun | MachineRecord
"""What the journal of a run holds."""


def bid_count(record: BidsCommitted) -> int:
    """Return how many sites' bids a party keeps; the settlement agent's message is none."""
    return sum(sent.client != client_of(AGENT, BID) for sent in record.submissions)


def bids_kept(opened: DayBegun, records: Mapping[NodeId, Sequence[Any]]) -> int:
    """Return how many sites' committed bids all parties have; 0 = there is nothing to go on with.

    So it is, too, where the day was begun as often as it may be [sealed 4.6].
    """
    committed: dict[NodeId, int] = {}
    for place in range(1, len(opened.boxes) + 1):
        node = NodeId(f"party-{place}")
        for one in records.get(node, ()):
            if isinstance(one, BidsCommitted):
                committed[node] = bid_count(one)
            elif isinstance(one, Began) and one.is_from_bids:
                committed.pop(node, None)
    everything = [one for own in records.values() for one in own]
    attempts = [one.attempt for one in everything if isinstance(one, Began)]
    if len(committed) < len(opened.boxes):
        return 0
    is_over = any(isinstance(one, DayEnded) for one in everything)
    return min(committed.values()) if is_over or max(attempts) + 1 < ATTEMPTS_MAX else 0
