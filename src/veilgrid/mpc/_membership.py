"""Whether shared numbers are all among a few small ones, without a gate [mpc 5.3]."""

from veilgrid.errors import invariant
from veilgrid.mpc.field.fields import PRIME_FIELD, Words
from veilgrid.mpc.interface import Arithmetic, multiplied
from veilgrid.mpc.prss import Stream
from veilgrid.mpc.rounds import Steps


def are_among(engine: Arithmetic, elements: Words, most: int) -> Steps[bool]:
    """Open whether every element is one of ``0..most``, and nothing else.

    These are the roots of ``x (x - 1) ... (x - most)``. Its values are added up with weights from
    a coin, and the sum is multiplied by a secret uniform number: that opens as zero, or uniform.
    """
    invariant(most >= 2, "there are two factors to multiply")
    x = engine.wrap(elements, 0)
    outer = engine.wrap((yield from engine.product(PRIME_FIELD, x.data, (x - most).data, 1)), 0)
    # Factors from both ends differ from the outer two by a constant.
    factors = [(outer + root * (most - root)).data for root in range((most + 1) // 2)]
    if most % 2 == 0:
        factors.append((x - most // 2).data)
    factors = yield from multiplied(engine, factors, 2)
    stream = Stream((yield from engine.coin()).to_bytes(16, "little"), b"among")
    weighed = PRIME_FIELD.multiply(factors[0], PRIME_FIELD.from_words(stream.words(2 * len(x))))
    total = yield from engine.product(PRIME_FIELD, weighed, factors[1], len(x))
    blinded = yield from engine.product(PRIME_FIELD, total, engine.source.random(PRIME_FIELD, 1), 1)
    yield from engine.agree()
    return not PRIME_FIELD.numbers((yield from engine.reveal(blinded)))[0]
