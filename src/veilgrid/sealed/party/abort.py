"""Signed abort notices: their author, their original cause and the party at fault [sealed 4.5].

A party that aborts because another one did attaches that party's notice. The receiver then checks
the original reason against its own observations.

The parties are the computing parties of an MPC protocol, and the *agreement* lists them. An
*attempt* is one run of the day's protocol; a timeout or a restart can begin another.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from veilgrid.machine import NodeId
from veilgrid.mpc import Party
from veilgrid.sealed.messages import Agreement, Stopped
from veilgrid.signature import Signs, verify

_DOMAIN: Final = "sealed/1/stopped"


def _payload(stopped: Stopped) -> bytes:
    return msgspec.msgpack.encode(msgspec.structs.replace(stopped, signature=b""))


def sign_abort(stopped: Stopped, signer: Signs) -> Stopped:
    """Sign a party's own abort notice."""
    signature = signer.sign(_DOMAIN, _payload(stopped))
    return msgspec.structs.replace(stopped, signature=signature)


def author_of(
    stopped: Stopped, parties: tuple[NodeId, ...], keys: Mapping[NodeId, bytes]
) -> NodeId | None:
    """Return the party that signed an abort notice, or ``None``."""
    payload = _payload(stopped)
    return next(
        (party for party in parties if verify(keys[party], _DOMAIN, payload, stopped.signature)),
        None,
    )


def root_cause(
    author: NodeId, stopped: Stopped, agreement: Agreement, keys: Mapping[NodeId, bytes]
) -> tuple[NodeId, Stopped]:
    """Return the notice that caused this one, with its author; by default the notice itself."""
    try:
        cause = msgspec.msgpack.decode(stopped.cause, type=Stopped)
    except msgspec.DecodeError:
        return author, stopped
    cause_author = author_of(cause, agreement.parties, keys)
    is_current = (cause.day, cause.attempt) == (agreement.day, agreement.attempt)
    is_root_cause = is_current and not cause.cause and (cause.is_lost or cause.is_silence)
    return (
        (cause_author, cause) if cause_author is not None and is_root_cause else (author, stopped)
    )


def at_fault(author: NodeId, stopped: Stopped, inner: Party | None) -> list[str]:
    """Return the parties at fault for an abort, or an empty list if that cannot be decided.

    ``inner`` is this party's view of the computation in which the author stopped.
    """
    if stopped.culprits == [str(author)]:
        return [str(author)]
    return [] if inner is None else inner.at_fault(author, stopped.culprits)


def describe_dispute(author: NodeId, stopped: Stopped) -> str:
    """Describe an abort in which two parties accuse each other."""
    others = " or ".join(stopped.culprits)
    return f"{stopped.reason}: whether {author} or {others} is to blame could not be told"
