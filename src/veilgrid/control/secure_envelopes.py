"""The operating envelopes of all sites as one secure multi-party computation, for deployments.

Each site (the load and devices of one bus) submits, as secret shares, samples of its forecast error
and two piecewise linear paths of growing import and growing export
(:mod:`veilgrid.control.envelope`). The parties reveal the safety margin for the errors that no site
can control, and then the furthest position along the paths that the network allows. Unlike in a
backtest, no margins are computed for the day-ahead plan. A client is a process that submits the
inputs of one or more sites, and a party's mailbox holds the shares that it has received.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from veilgrid.control.envelope import (
    EXPORT,
    IMPORT,
    apply_margins,
    directed_rows,
    error_margins,
    error_weights,
)
from veilgrid.control.secure_sums import (
    accept_inputs,
    encode_bounds,
    encode_weights,
    open_furthest_position,
    open_sums_of_squares,
)
from veilgrid.control.sums import PATH_RESOLUTION
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.mpc import Engine, Mailbox, MpcCoroutine, Program

KNOT_COUNT: Final = 4
"""The number of knots in each of the :func:`~veilgrid.control.envelope.site_paths`."""


@dataclass(frozen=True, kw_only=True)
class EnvelopeQuery:
    """The public description of the computation.

    Attributes
    ----------
    buses
        The bus indices of each client, in the order of its input.
    input_bounds
        By client, the largest magnitude of an element, in fixed point.
    base_mva
        The base of ``limits``. Inputs are in MW.
    block_length, sample_count
        Errors are pooled in blocks of this many intervals, with this many samples in each interval.
    """

    limits: Limits
    buses: Mapping[str, Sequence[int]]
    input_bounds: Mapping[str, int]
    base_mva: float
    interval_count: int
    block_length: int
    sample_count: int

    @property
    def error_length(self) -> int:
        """The number of error samples in the input of one bus."""
        return (
            2 * -(-self.interval_count // self.block_length) * self.block_length * self.sample_count
        )

    @property
    def bus_length(self) -> int:
        """The length of the input of one bus."""
        return self.error_length + 4 * KNOT_COUNT * self.interval_count


def envelope_input(errors: Floats, paths: Floats) -> Floats:
    """Join a site's pooled errors, which already include the safety factor, and its paths."""
    return np.concatenate([errors.ravel(), paths.ravel()])


def envelope_program(query: EnvelopeQuery, mailbox: Mailbox) -> Program:
    """Return one party's program.

    The ``values`` of its result are the positions for import and export, (2, interval), flattened.
    They are None unless the inputs of all clients are accepted, because a missing load would make
    the envelopes unsafe.
    """

    def program(mpc: Engine) -> MpcCoroutine[dict[str, Any]]:
        names, count = list(query.buses), query.interval_count
        vectors, rejected = yield from accept_inputs(mpc, mailbox, query.input_bounds, len(names))
        result = {"counted": list(vectors), "rejected": rejected}
        if len(vectors) < len(names):
            return result | {"values": None}
        buses = [bus for name in names for bus in query.buses[name]]
        inputs = [
            vectors[name][start : start + query.bus_length]
            for name in names
            for start in range(0, len(vectors[name]), query.bus_length)
        ]
        weights, scale = encode_weights(error_weights(query.limits)[:, buses] / query.base_mva)
        pooled, errors = query.block_length * query.sample_count, slice(query.error_length)
        squares = yield from open_sums_of_squares(
            mpc, [part[errors] for part in inputs], weights, pooled
        )
        spread = np.sqrt(np.array(squares, float).reshape(len(weights), -1) / pooled) / scale
        limits = apply_margins(
            query.limits, error_margins(query.limits, spread, query.block_length, count)
        )
        positions: list[float] = []
        for direction in (IMPORT, EXPORT):
            rows, bounds = directed_rows(limits, direction, count)
            if not len(bounds):
                positions += [KNOT_COUNT - 1.0] * count
                continue
            start = query.error_length + direction * 2 * KNOT_COUNT * count
            paths = [part[start : start + 2 * KNOT_COUNT * count] for part in inputs]
            weights, scale = encode_weights(rows[:, buses] / query.base_mva)
            encoded_bounds = encode_bounds(bounds, scale, len(buses))
            grid_positions = yield from open_furthest_position(
                mpc, paths, weights, KNOT_COUNT, encoded_bounds
            )
            positions += [grid_position / PATH_RESOLUTION for grid_position in grid_positions]
        return result | {"values": positions}

    return program
