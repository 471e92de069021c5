"""Check each site's first ADMM state of a day against its committed bid [sealed 4.4].

A site that could start anywhere could steer the prices so that they reveal the others' demand. Its
first active demand must therefore be within the bounds of its bid, and its first reactive demand is
the load in its bid.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np

from veilgrid.coordination.public.public_parameters import STATE_MAX, Register, power_steps
from veilgrid.coordination.public.sparsity import PRICE_MAX, Shape
from veilgrid.mpc import Engine, Mailbox, Shares, Steps, concatenate
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, encode_words
from veilgrid.mpc.field.prime import sums_by_index
from veilgrid.mpc.inputs.range_proofs import not_negative
from veilgrid.sealed.iteration.inputs import BID, client_of, vector

SPARE: Final = 2**12
"""Tolerance for a solver's violation of device bounds: 1e-6 per-unit, in fixed-point units."""


class FirstStates:
    """The first states (active, then reactive intervals) of some sites, and their bids.

    Parameters
    ----------
    mpc, register
        The engine and the public parameters.
    shapes : by bus
    bids
        The committed messages.
    sent : by bus
        The states that the sites shared, whose magnitudes are not yet known to be bounded.
    """

    def __init__(
        self,
        mpc: Engine,
        register: Register,
        shapes: Sequence[Shape],
        bids: Mailbox,
        sent: Mapping[int, Shares],
    ) -> None:
        self._mpc, self._register, self._shapes, self._sent = mpc, register, shapes, sent
        self._bids = {bus: vector(mpc, bids, client_of(bus, BID), PRICE_MAX) for bus in sent}

    @property
    def states(self) -> dict[int, Shares]:
        """The states to use, whose reactive part is replaced by the load in the bid."""
        times = self._register.interval_count
        return {
            bus: concatenate([one[:times], self._bids[bus][times : 2 * times]])
            for bus, one in self._sent.items()
        }

    def strange(self) -> Steps[list[int]]:
        """Open which sites' active demands are outside their bids' bounds, and nothing else."""
        register, buses = self._register, sorted(self._sent)
        times, slacks = register.interval_count, list[Words]()
        spare = self._mpc.constant([SPARE] * times).data
        for bus in buses:
            least, most = self._range(bus)
            paid = power_steps(register.buy * register.inverse_penalty_p[bus])
            own = PRIME_FIELD.subtract(self._sent[bus].data[:times], encode_words(paid))
            slacks += [
                PRIME_FIELD.add(PRIME_FIELD.subtract(own, least), spare),
                PRIME_FIELD.add(PRIME_FIELD.subtract(most, own), spare),
            ]
        if not buses:
            return []
        whole = self._mpc.wrap(np.concatenate(slacks), 1)
        kept = yield from not_negative(self._mpc, whole, 2 * STATE_MAX)
        fits = [bool(one.all()) for one in np.array(kept).reshape(len(buses), -1)]
        return [bus for bus, is_kept in zip(buses, fits, strict=True) if not is_kept]

    def _range(self, bus: int) -> tuple[Words, Words]:
        """Return the lowest and highest demand that a bid's bounds allow, (interval, word)."""
        shape, data = self._shapes[bus], self._bids[bus].data
        ends = np.cumsum(list(shape.bid_parts.values()))
        places = dict(zip(shape.bid_parts, ends, strict=True))
        lower, upper = (
            data[places[name] - shape.variable_count : places[name]] for name in ("lower", "upper")
        )
        (rows, variables, signs), times = shape.active_entries, shape.interval_count
        found = []
        for fed, drawn in ((upper, lower), (lower, upper)):
            total = np.ascontiguousarray(data[:times])
            for side, sign, work in (
                (fed, 1.0, PRIME_FIELD.subtract),
                (drawn, -1.0, PRIME_FIELD.add),
            ):
                chosen = signs == sign
                total = work(total, sums_by_index(side[variables[chosen]], rows[chosen], times))
            found.append(total)
        return found[0], found[1]
