"""The community sums of real-time control as secure computations.

Sites send fixed-point vectors as secret shares. The parties agree on which inputs count, check the
minimum group size, and reveal only the result. A site can distort a result by lying about its own
input, as it can by misreporting its meter.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Literal

import numpy as np

from veilgrid.control.sums import MIN_GROUP_SIZE, PATH_STEPS, Contributions, bisect_path
from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats, Integers
from veilgrid.mpc import Engine, Mailbox, Program, Shares, Steps, concatenate
from veilgrid.mpc.field.fields import PRIME_FIELD, encode_words
from veilgrid.mpc.inputs.agreement import agree_on_submissions
from veilgrid.mpc.session.run_local import Committee, NamedProgram, secure_round
from veilgrid.sealed.iteration.inputs import vector

INPUT_SCALE: Final = 2**24
"""Fixed-point units in one per-unit of power."""

INPUT_BOUND: Final = 2**34
WEIGHT_SCALE: Final = 2**12
"""Fixed-point units in the largest weight of a row."""


@dataclass(frozen=True, kw_only=True)
class SumQuery:
    """The public description of one computation.

    Attributes
    ----------
    kind
        The method of :class:`~veilgrid.control.sums.Aggregator`.
    shape
        Shape of each site's input.
    weights : (row, client, 2); bounds : (row, interval)
        Fixed-point. Clients are in the order of the mailbox.
    """

    kind: Literal["total", "deviation", "furthest"]
    shape: tuple[int, ...]
    min_group_size: int = MIN_GROUP_SIZE
    weights: Integers | None = None
    bounds: Integers | None = None


class VectorMailbox(Mailbox):
    """A mailbox for clients that all send a vector of the same length."""

    def __init__(self, *arguments: Any, length: int) -> None:
        super().__init__(*arguments)
        self._length = length

    def size(self, client: str) -> int:  # noqa: ARG002 - the same for all clients
        """Return how many elements a client sends."""
        return self._length


def mailbox_of(query: SumQuery) -> Callable[..., Mailbox]:
    """Return the factory of a party's mailbox."""
    return partial(VectorMailbox, length=int(np.prod(query.shape)))


def encode_input(values: Floats) -> Integers:
    """Convert a site's per-unit input to fixed point."""
    encoded = np.rint(np.ravel(values) * INPUT_SCALE)
    if not (np.abs(encoded) <= INPUT_BOUND).all():
        problem = f"a site's power exceeds {INPUT_BOUND // INPUT_SCALE} times this base"
        raise InputError([Finding("scenario.toml key base_mva", problem, "choose a larger base")])
    return encoded.astype(np.int64)


def program_of(query: SumQuery, mailbox: Mailbox) -> Program:
    """Return one party's program; ``values`` in its result is None if the group is too small."""

    def program(mpc: Engine) -> Steps[dict[str, Any]]:
        names = list(mailbox.clients)
        chosen = yield from agree_on_submissions(mpc, mailbox, names, {})
        counted = [name for name in names if name in chosen]
        if len(counted) < query.min_group_size:
            return {"count": len(counted), "values": None}
        inputs = [vector(mpc, mailbox, name, INPUT_BOUND) for name in counted]
        if query.weights is None:
            values = yield from mpc.open_elements(sum(inputs[1:], inputs[0]).data)
        else:
            weights = query.weights[:, [names.index(name) for name in counted]]
            sums = _weighted_sums(mpc, inputs, weights)
            if query.bounds is None:
                squares = yield from mpc.inner(sums, sums, query.shape[-1])
                values = yield from mpc.open_elements(squares.data)
            else:
                values = yield from _furthest(mpc, sums, query.shape[1], query.bounds)
        return {"count": len(counted), "values": [float(value) for value in values]}

    return program


def _weighted_sums(mpc: Engine, inputs: list[Shares], weights: Integers) -> Shares:
    """Return the weighted sum of the sites' active and reactive halves for each row in turn."""
    halves = concatenate(inputs).data.reshape(2 * len(inputs), -1, 2)
    rows = [PRIME_FIELD.combine(encode_words(row.ravel()), halves) for row in weights]
    return mpc.wrap(np.concatenate(rows), INPUT_BOUND * WEIGHT_SCALE * len(halves))


def _furthest(mpc: Engine, sums: Shares, knot_count: int, bounds: Integers) -> Steps[list[int]]:
    row_count, interval_count = bounds.shape
    index = np.arange(len(sums)).reshape(row_count, knot_count, interval_count)

    def fits(at: Integers, knot: Integers, part: Integers) -> Steps[Any]:
        before, after = (sums[index[:, knot + side, at].T.ravel()] for side in (0, 1))
        value = before * PATH_STEPS + (after - before) * np.repeat(part, row_count).tolist()
        exceeded = yield from mpc.is_negative(
            (PATH_STEPS * bounds[:, at].T).ravel().tolist() - value
        )
        is_within = yield from mpc.open_negative(exceeded.sum(row_count) - 1)
        return np.array(is_within, bool)

    steps = yield from bisect_path(fits, knot_count, interval_count)
    return list(steps.tolist())


@dataclass(frozen=True)
class SecureAggregator:
    """An aggregator that runs three parties and all sites in this process.

    Attributes
    ----------
    members
        Bus indices of all enrolled sites.
    """

    members: tuple[int, ...]
    min_group_size: int = MIN_GROUP_SIZE

    def total(self, inputs: Contributions) -> Floats | None:
        """See :meth:`~veilgrid.control.sums.Aggregator.total`."""
        values = self._run("total", inputs)
        return None if values is None else values.reshape(_shape(inputs)) / INPUT_SCALE

    def deviation(self, inputs: Contributions, weights: Floats) -> Floats | None:
        """See :meth:`~veilgrid.control.sums.Aggregator.deviation`."""
        encoded, scale = self._encode_weights(weights)
        values = self._run("deviation", inputs, encoded)
        if values is None:
            return None
        return np.asarray(np.sqrt(values.reshape(len(weights), -1) / _shape(inputs)[-1]) / scale)

    def furthest(self, inputs: Contributions, weights: Floats, bounds: Floats) -> Floats | None:
        """See :meth:`~veilgrid.control.sums.Aggregator.furthest`."""
        encoded, scale = self._encode_weights(weights)
        limit = 2 * len(self.members) * INPUT_BOUND * WEIGHT_SCALE
        fixed = np.floor(np.clip(bounds * scale, -limit, limit)).astype(np.int64)
        values = self._run("furthest", inputs, encoded, fixed)
        return None if values is None else values / PATH_STEPS

    def _encode_weights(self, weights: Floats) -> tuple[Integers, Floats]:
        """Return fixed-point weights, and the scale (row, 1) of the sums that they give."""
        own = weights[:, list(self.members)]
        largest = np.abs(own).max(axis=(1, 2), initial=0.0)
        factor = (WEIGHT_SCALE / np.where(largest > 0.0, largest, 1.0))[:, np.newaxis]
        return np.rint(own * factor[..., np.newaxis]).astype(np.int64), factor * INPUT_SCALE

    def _run(
        self,
        kind: Literal["total", "deviation", "furthest"],
        inputs: Contributions,
        weights: Integers | None = None,
        bounds: Integers | None = None,
    ) -> Floats | None:
        if not inputs:
            return None
        query = SumQuery(
            kind=kind,
            shape=_shape(inputs),
            min_group_size=self.min_group_size,
            weights=weights,
            bounds=bounds,
        )
        names = {bus: f"site-{bus:06}" for bus in self.members}
        outcome = secure_round(
            Committee.fresh(3, 1, b"control sums", None),
            list(names.values()),
            {names[bus]: encode_input(values) for bus, values in inputs.items()},
            NamedProgram(program_of, query, mailbox_of),
        )
        values = outcome.result["values"]
        return None if values is None else np.array(values)


def _shape(inputs: Contributions) -> tuple[int, ...]:
    return tuple(next(iter(inputs.values())).shape)
