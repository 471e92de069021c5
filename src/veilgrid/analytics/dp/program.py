"""The MPC program and input encoding of a differentially private statistic [analytics 7.2].

The mode of the noise says who adds it: the MPC ``committee`` jointly, each of its ``parties``, all
``devices`` in small shares, or each device in full (``local``). If the parties add it, each acts as
one extra client per opened value. The reading of such a client has no weight, and the devices'
noise is then fixed at zero.

The *sources* of a query are its devices.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np

from veilgrid.analytics.aggregate.robust import encode_values, histogram_layout, number_layout
from veilgrid.analytics.dp.query import (
    BIN_COUNT,
    NOISE_CLIENT_PREFIX,
    CalibratedQuery,
    check_participation,
    local_bounds,
    sample_noise_shares,
    to_coarse_units,
)
from veilgrid.errors import invariant
from veilgrid.mpc import Mpc, MpcCoroutine, Shares
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers, Layout, Number
from veilgrid.mpc.noise import coarsen, discrete_gaussian
from veilgrid.secret import Randomness


def list_clients(query: CalibratedQuery) -> list[str]:
    """Return the names of all clients: the devices, and the parties that add noise."""
    names = [*(entry.name for entry in query.sources), *_noise_clients(query)]
    invariant(len(set(names)) == len(names), "no device has the name of a noise client")
    return names


def _noise_clients(query: CalibratedQuery) -> dict[str, str]:
    """Map each client that carries a party's noise to that party."""
    if query.plan.mode != "parties":
        return {}
    suffixes = [f", bin {k}" for k in range(BIN_COUNT)] if query.edges else [""]
    numbers = range(1, query.participants.parties + 1)
    return {
        f"{NOISE_CLIENT_PREFIX}{party}{suffix}": str(party)
        for party in numbers
        for suffix in suffixes
    }


def _client_bounds(query: CalibratedQuery) -> tuple[Integers, Integers]:
    """Return the bounds of all clients' readings; a party's reading is a fixed constant."""
    fixed = [query.edges[0] if query.edges else 0] * len(_noise_clients(query))
    lower = np.array([*(entry.lower for entry in query.sources), *fixed], np.int64)
    upper = np.array([*(entry.upper for entry in query.sources), *fixed], np.int64)
    return lower, upper


def input_layout(query: CalibratedQuery) -> Layout:
    """Return the layout of a client's input, whose bounds are checked on shares."""
    plan, edges = query.plan, np.array(query.edges, np.int64)
    if plan.mode == "local":
        # One number, noise included: not even all parties together see the reading.
        bounds = np.array([local_bounds(plan, entry) for entry in query.sources], np.int64)
        return number_layout(bounds[:, 0], bounds[:, 1])
    lower, upper = _client_bounds(query)
    layout = histogram_layout(lower, upper, edges) if edges.size else number_layout(lower, upper)
    if plan.mode == "committee":
        return layout
    bound = np.full(len(lower), plan.share_bound, np.int64)
    if plan.mode == "parties":
        bound[: len(query.sources)] = 0
    return replace(layout, parts=(*layout.parts, Number("noise", -bound, bound)))


def encode_inputs(
    query: CalibratedQuery, values: Mapping[str, int], randomness: Randomness
) -> dict[str, list[int]]:
    """Encode the clients' inputs, each with its own noise share.

    ``values`` holds the fixed-point reading of each device. A missing device sends nothing, and a
    reading outside its bounds gives an input that fails validation.
    """
    plan, noise_clients, names = query.plan, _noise_clients(query), list_clients(query)
    lower, upper = _client_bounds(query)
    readings = np.array(
        [values.get(*entry) for entry in zip(names, lower.tolist(), strict=True)], np.int64
    )
    samples = sample_noise_shares(plan, len(noise_clients or names), randomness)
    noise = np.array([0] * (len(names) - len(samples)) + samples, np.int64)
    if plan.mode == "local":
        # The parties cannot check a noisy reading, so an honest device clips it itself.
        clipped = np.clip(readings, lower, upper).tolist()
        readings = np.array([to_coarse_units(plan, value) for value in clipped], np.int64) + noise
    edges = np.array(query.edges, np.int64) if query.edges else None
    rows = zip(names, encode_values(input_layout(query), readings, edges, noise=noise), strict=True)
    return {name: row.tolist() for name, row in rows if name in values or name in noise_clients}


@dataclass(frozen=True, slots=True)
class NoisyRound:
    """A calibrated query and the number of valid readings without which nothing is opened."""

    query: CalibratedQuery
    """The statistic with its devices and its noise."""
    count_min: int

    @property
    def layout(self) -> Layout:
        """The layout of a client's input."""
        return input_layout(self.query)

    def evaluate(self, mpc: Mpc, batch: BulkBatch) -> MpcCoroutine[dict[str, object]]:
        """Add noise to the statistic and open it.

        The output maps ``numbers`` to the opened integers, ``clients`` to the accepted devices,
        ``flags`` to the reasons for rejections, and ``silent`` to parties without valid noise.
        """
        noise_clients = _noise_clients(self.query)
        failed_parties = sorted(
            {noise_clients[name] for name in batch.flags if name in noise_clients}
        )
        devices = [name for name in batch.clients if name not in noise_clients]
        check_participation(self.query, len(devices), len(failed_parties), self.count_min)
        opened = yield from release_statistic(mpc, self.query, batch)
        return {
            "numbers": [str(value) for value in opened],
            "clients": devices,
            "flags": {
                name: reason for name, reason in batch.flags.items() if name not in noise_clients
            },
            "replaced": [],
            "silent": failed_parties,
        }


def release_statistic(
    mpc: Mpc, query: CalibratedQuery, batch: BulkBatch
) -> MpcCoroutine[list[int]]:
    """Add noise to the statistic and open it, in coarse units."""
    plan, weights = query.plan, query.weights
    factors = np.array([weights.get(name, 0) for name in batch.names], np.int64)
    accepted_weights = np.where(batch.is_counted, factors, 0)
    if plan.mode == "local":
        return (yield from mpc.open(batch.number("value").weighted_sum(accepted_weights)))
    statistic: Shares
    if query.edges:
        statistic = batch.column_sums("bin", accepted_weights)
    else:
        statistic = batch.number("value").weighted_sum(accepted_weights)
    statistic = yield from coarsen(mpc, statistic, plan.factor, plan.shift)
    if plan.mode == "committee":
        noise = yield from discrete_gaussian(mpc, len(statistic), plan.charge.sigma)
    else:
        first = len(query.sources) if plan.mode == "parties" else 0
        rows = np.arange(first, len(batch.names)).reshape(-1, len(statistic))
        noise = batch.number("noise")[rows.T.ravel()].sum(len(rows))
    return (yield from mpc.open(statistic + noise))
