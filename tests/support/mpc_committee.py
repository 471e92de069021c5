"""Run parties in one process, in order or with somebody who deviates."""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
from nacl.signing import SigningKey

from veilgrid.machine import (
    Decide,
    Effect,
    Event,
    Machine,
    NodeId,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.mpc import Engine, Party, Program, Shares, Steps
from veilgrid.mpc.field.fields import PRIME, PRIME_FIELD
from veilgrid.mpc.messages import Said, sign_broadcast, sign_private
from veilgrid.mpc.prss import derive_keys, keyring_of
from veilgrid.mpc.session.workload import lockstep
from veilgrid.mpc.shamir import share
from veilgrid.secret import SeededRandomness
from veilgrid.signature import canonical


class TestSigner:
    """Signs as veilgrid.signature does."""

    __test__ = False

    def __init__(self, number: int) -> None:
        self._key = SigningKey(bytes([number]) * 32)
        self.verify_key = bytes(self._key.verify_key)

    def sign(self, domain: str, payload: bytes) -> bytes:
        return self._key.sign(canonical(domain, payload)).signature


def resigned(party: Party, said: Said, to: NodeId) -> Said:
    """Sign a changed message with the key of the party that tampered with it."""
    said = sign_broadcast(said, party.number, party._signer)
    if not said.private:
        return msgspec.structs.replace(said, private_signature=b"")
    return sign_private(said, party.number, party.parties.index(to) + 1, party._signer)


class Bending:
    """A party that flips a bit of what it says to all in one round, and signs that."""

    def __init__(self, party: Party, number: int) -> None:
        self._party, self._number = party, number

    def handle(self, event: Event) -> list[Effect]:
        return [self._bent(effect) for effect in self._party.handle(event)]

    def _bent(self, effect: Any) -> Effect:
        said, party = getattr(effect, "message", None), self._party
        if not isinstance(said, Said) or said.round != self._number:
            return effect
        lie = bytes([said.shared[0] ^ 1]) + said.shared[1:]
        return Send(
            effect.to, resigned(party, msgspec.structs.replace(said, shared=lie), effect.to)
        )


def on_shares(
    function: Callable[[Engine, Shares], Steps[Any]],
    values: list[int],
    n: int = 3,
    seed: int = 1,
    *,
    bound: int,
) -> Any:
    """Return what all parties make of shares of some numbers, for which a bound is claimed."""
    degree = (n - 1) // 2
    keys = derive_keys(n, degree, b"%d" % seed)
    elements = PRIME_FIELD.vector([value % PRIME for value in values])
    engines = [Engine(keyring_of(i + 1, n, degree, keys, b""), lambda: bytes(32)) for i in range(n)]
    shares = zip(engines, share(elements, n, degree, SeededRandomness(seed)), strict=True)
    found = lockstep([function(mpc, mpc.wrap(own, bound)) for mpc, own in shares])
    assert all(one == found[0] for one in found)
    return found[0]


def names_of(n: int) -> tuple[NodeId, ...]:
    return tuple(NodeId(f"p{number}") for number in range(1, n + 1))


def parties_of(
    n: int, degree: int, program: Program | Callable[[int], Program], seed: int = 1, **more: Any
) -> dict[NodeId, Party]:
    names = names_of(n)
    signers = {name: TestSigner(number) for number, name in enumerate(names, 1)}
    keys = {name: signer.verify_key for name, signer in signers.items()}
    each = getattr(program, "per_party", False)
    return {
        name: Party(
            name,
            names,
            degree,
            program(number) if each else program,  # type: ignore[call-arg, arg-type]
            signer=signers[name],
            verify_keys=keys,
            randomness=SeededRandomness(seed * 100 + number),
            **more,
        )
        for number, name in enumerate(names, 1)
    }


def run(machines: dict[NodeId, Machine], *, timer_max: int = 50) -> dict[NodeId, Any]:
    """Deliver in order until nothing is left; then let the oldest timer fire."""
    queue: deque[tuple[NodeId, Any]] = deque((name, TimerFired("start")) for name in machines)
    timers: dict[tuple[NodeId, str], int] = {}
    decided: dict[NodeId, Any] = {}
    fired = 0
    while True:
        while queue:
            name, event = queue.popleft()
            _carry_out(name, machines[name].handle(event), queue, timers, decided)
        if all(name in decided for name in machines) or not timers or fired >= timer_max:
            return decided
        for name, timer in list(timers):
            del timers[name, timer]
            queue.append((name, TimerFired(timer)))
        fired += 1


def _carry_out(
    name: NodeId,
    effects: Iterable[Effect],
    queue: deque[tuple[NodeId, Any]],
    timers: dict[tuple[NodeId, str], int],
    decided: dict[NodeId, Any],
) -> None:
    for effect in effects:
        match effect:
            case Send(to, message):
                queue.append((to, Received(name, message)))
            case SetTimer(timer, delay_ns):
                timers[name, timer] = delay_ns
            case Decide(outcome):
                decided[name] = outcome
