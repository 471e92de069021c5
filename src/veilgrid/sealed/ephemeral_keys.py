"""Keys that parties have for one day alone: what was said under them dies with it [sealed 4.2].

Sites seal the seeds of their messages for the parties. Were that done under lasting keys, whoever
kept a day's messages and stole keys later would read every bid. So each party draws a key when a
day begins, and tells it to all; others pass it on, so that nobody can tell it to some sites only.
It is erased when the day is over, from the party's journal as well. For a party that tells none its
lasting key stands in, for no more of them than may be corrupt.
"""

from typing import Final

from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox

from veilgrid.machine import NodeId
from veilgrid.sealed.messages import Agreement, DayKey
from veilgrid.secret import Secret

KEYS: Final = "day keys"
KEYS_NS: Final = 2_000_000_000
"""Timer for parties' keys of the day, and how long sites wait for them before they bid."""


def public_key(own: Secret[bytes]) -> bytes:
    """Return what others seal messages with."""
    return bytes(PrivateKey(own.reveal_to("public key")).public_key)


def _is_usable(key: bytes) -> bool:
    """Whether messages can be sealed with it: a few points of the curve have no secret."""
    try:
        SealedBox(PublicKey(key)).encrypt(b"")
    except (CryptoError, TypeError, ValueError):
        return False
    return True


class DayKeys:
    """What a process of sites, or the settlement agent, knows of the parties' keys of the day."""

    def __init__(self, agreement: Agreement) -> None:
        self._agreement = agreement
        self._said: dict[str, dict[NodeId, bytes]] = {party: {} for party in agreement.parties}

    def take(self, sender: NodeId, told: DayKey) -> None:
        """Take a party's word on its own key or on another one's."""
        if told.day == self._agreement.day and _is_usable(told.key):
            self._said.get(told.party, {})[sender] = told.key

    def _known(self, party: NodeId) -> bytes | None:
        """Return what a party says itself, else what more say than may be corrupt."""
        said = self._said[party]
        told = list(said.values())
        common = (key for key in told if told.count(key) > self._agreement.degree)
        return said.get(party) or next(common, None)

    @property
    def are_known(self) -> bool:
        """Whether every party has told its key."""
        return all(self._known(party) is not None for party in self._agreement.parties)

    @property
    def are_enough(self) -> bool:
        """Whether no more parties have told none than may be corrupt.

        Lasting keys of more, stolen later, would open what is sealed.
        """
        known = [party for party in self._agreement.parties if self._known(party) is not None]
        return len(known) >= len(self._agreement.parties) - self._agreement.degree

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The parties' keys in order."""
        agreement = self._agreement
        pairs = zip(agreement.parties, agreement.box_keys, strict=True)
        return tuple(self._known(party) or lasting for party, lasting in pairs)
