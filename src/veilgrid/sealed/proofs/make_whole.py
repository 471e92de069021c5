"""Payments on shares by which no site loses while all together save [sealed 6.7].

The same rule as in the open (:func:`veilgrid.plan.settlement.make_whole`): what sites pay more than
alone at marginal prices is covered by what binding limits collect, then by the gains of the others,
in proportion. Amounts are whole steps of ``2**-28`` price units, below the millionth of a currency
unit that is paid in; proportions are divided digit by digit, all candidates for a digit at once.

Comparisons are right only for numbers in range, and a site can bid so that it would gain anything.
Who would gain or lose more than 2,048 price units is settled at marginal prices alone.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np

from veilgrid.mpc import Engine, Mpc, Shares, Steps, concatenate
from veilgrid.mpc.field.fields import BOUND_MAX, PRIME_FIELD, encode_words
from veilgrid.mpc.rounds import together
from veilgrid.sealed.proofs.kkt import COST_BITS, AssumedRange, beyond

AMOUNT_BITS: Final = 28
"""Binary places of what is paid, in price units."""

SHIFT: Final = COST_BITS + 1 - AMOUNT_BITS
"""Places between amounts of the certificate and steps."""

AMOUNT_MAX: Final = 2**40
"""Bound of a site's gain in steps: 4,096 price units."""

GAIN_MAX: Final = AMOUNT_MAX << SHIFT - 1
"""Bound of honest gains, scale 2**65; what passes for one is at most twice as large."""

TOTAL_MAX: Final = 2**52
"""Bound of sums over all sites, in steps."""

DIGIT_BITS: Final = 9
DIGITS: Final = 4
RATIO_BITS: Final = DIGIT_BITS * DIGITS
"""Binary places of proportions: together with an amount they stay comparable."""

TINY: Final = 2**16
"""Steps, 0.0002 price units: a loss of all together that is no more comes from rounding."""


@dataclass(frozen=True)
class Paid:
    """What sites pay.

    Attributes
    ----------
    payments : (site,), on shares, steps of ``2**-28`` price units
        What is left over of their sum is the substation's.
    worse_off
        How many pay more than alone: none unless all together do.
    """

    payments: Shares
    worse_off: int


def settled(mpc: Engine, paid: Shares, own: Shares, alone: Shares, exchange: Shares) -> Steps[Paid]:
    """Return what each site pays, whatever was bid; parameters are of scale 2**65.

    Parameters
    ----------
    mpc
        Where to compute.
    paid, own, alone : (site,)
        What each pays at marginal prices, what its devices cost it, and both together alone.
    exchange : one element
        What the substation pays for the exchange with the grid above.
    """
    count = len(paid)
    amounts = concatenate([alone - own - paid, paid.claim(GAIN_MAX).sum() - exchange])
    places = np.arange(count + 1, dtype=np.int64)
    outside = yield from beyond(mpc, [AssumedRange(amounts.data, places, GAIN_MAX, 1)])
    amounts = amounts.claim(2 * GAIN_MAX) * [int(k not in outside) for k in range(count + 1)]
    return (yield from made_whole(mpc, paid, amounts[:count], amounts[count:]))


def made_whole(mpc: Mpc, paid: Shares, gains: Shares, rent: Shares) -> Steps[Paid]:
    """Return what each site pays, and open how many are worse off than alone.

    Parameters
    ----------
    mpc
        Where to compute.
    paid, gains : (site,), scale 2**65
        What each pays at marginal prices, and saves by it.
    rent : one element, scale 2**65
        What binding limits collect.
    """
    count = len(paid)
    wide = concatenate([gains, rent]) + 2 ** (SHIFT - 1)
    amounts = yield from mpc.truncate(wide.claim(2 * GAIN_MAX), SHIFT)
    gains, rent = amounts[:count].claim(AMOUNT_MAX), amounts[count:].claim(AMOUNT_MAX)
    signs = yield from mpc.is_negative(gains)
    lost = -(yield from mpc.multiply(signs, gains)).claim(AMOUNT_MAX)
    won = (gains + lost).claim(AMOUNT_MAX)
    all_won, all_lost = won.sum().claim(TOTAL_MAX), lost.sum().claim(TOTAL_MAX)
    missing = concatenate([all_lost - rent, all_lost - rent - all_won]).claim(TOTAL_MAX)
    below = yield from mpc.where_negative(missing, missing)
    missing = missing - below
    uncovered = missing[1:]
    shares = concatenate([missing[:1] - uncovered, all_lost - uncovered]).claim(TOTAL_MAX)
    ratios, losers = yield from together(
        proportions(mpc, shares, concatenate([all_won, all_lost])),
        _losers(mpc, uncovered, signs.sum()),
    )
    factors = concatenate([ratios[:1].repeat(count), ratios[1:].repeat(count)])
    moved = yield from mpc.multiply(concatenate([won, lost]), factors)
    # Rounded up: who gains gives the last step, who lost is not given it.
    net = (moved[:count] - moved[count:]).claim(AMOUNT_MAX << RATIO_BITS) + (2**RATIO_BITS - 1)
    more = yield from mpc.truncate(net.claim(AMOUNT_MAX << RATIO_BITS), RATIO_BITS)
    moved_up = (more.claim(AMOUNT_MAX) * 2**SHIFT).data
    return Paid(mpc.wrap(PRIME_FIELD.add(paid.data, moved_up), BOUND_MAX), losers)


def _losers(mpc: Mpc, uncovered: Shares, count: Shares) -> Steps[int]:
    """Open how many sites lose if not all losses are covered, else zero."""
    is_uncovered = yield from mpc.is_negative((TINY - uncovered).claim(TOTAL_MAX))
    opened = yield from mpc.open((yield from mpc.multiply(is_uncovered, count)))
    return int(opened[0])


def proportions(mpc: Mpc, parts: Shares, wholes: Shares) -> Steps[Shares]:
    """Return each part's share in its whole, in steps of ``2**-36`` rounded down.

    Parts are between zero and their wholes. Where a whole is zero the result is any number up to a
    little more than one, and where a part is below zero it is zero.
    """
    base, count = 2**DIGIT_BITS, len(parts)
    candidates = encode_words(np.tile(np.arange(1, base + 1, dtype=np.int64), count))
    multiples = PRIME_FIELD.multiply(wholes.repeat(base).data, candidates)
    rest, found = parts, mpc.constant([0] * count)
    for _ in range(DIGITS):
        rest = (rest * base).claim(TOTAL_MAX * base)
        left = PRIME_FIELD.subtract(rest.repeat(base).data, multiples)
        too_many = yield from mpc.is_negative(mpc.wrap(left, 2 * TOTAL_MAX * base))
        digits = base - too_many.sum(base)
        found = found * base + digits
        taken = yield from mpc.multiply(digits, wholes)
        rest = (rest - taken).claim(TOTAL_MAX)
    return found.claim(2**RATIO_BITS + 2 ** (RATIO_BITS - DIGIT_BITS + 1))
