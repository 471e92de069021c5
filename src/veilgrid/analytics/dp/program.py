"""A private figure on shares: what clients send, and what parties compute [figures 7.2].

Parties that add noise are clients whose reading does not count, one client for each number that
opens; devices then have a noise of zero.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

import numpy as np

from veilgrid.analytics.aggregate.robust import encode_values, histogram_layout, number_layout
from veilgrid.analytics.dp.query import (
    BINS,
    NOISE,
    PrivateQuestion,
    PrivateRound,
    check_presence,
    local_bounds,
    rounded,
    shares_of_noise,
)
from veilgrid.errors import invariant
from veilgrid.mpc import Engine, Mailbox, Mpc, Program, Shares, Steps
from veilgrid.mpc.inputs.batch import BulkBatch, BulkMailbox, bulk_intake
from veilgrid.mpc.inputs.layout import Integers, Layout, Number
from veilgrid.mpc.noise import coarsened, discrete_gaussian
from veilgrid.secret import Randomness


def clients_of(question: PrivateQuestion) -> list[str]:
    """Return who sends something: devices, and parties that add noise."""
    names = [*(one.name for one in question.sources), *_parties(question)]
    invariant(len(set(names)) == len(names), "no device is called like a party's noise")
    return names


def _parties(question: PrivateQuestion) -> dict[str, str]:
    """Return the clients that carry noise of parties, and whose each is."""
    if question.plan.mode != "parties":
        return {}
    ends = [f", bin {k}" for k in range(BINS)] if question.edges else [""]
    numbers = range(1, question.who.parties + 1)
    return {f"{NOISE}{party}{end}": str(party) for party in numbers for end in ends}


def _bounds(question: PrivateQuestion) -> tuple[Integers, Integers]:
    """Return the bounds of all clients' readings; those of parties leave no choice."""
    fixed = [question.edges[0] if question.edges else 0] * len(_parties(question))
    lower = np.array([*(one.lower for one in question.sources), *fixed], np.int64)
    upper = np.array([*(one.upper for one in question.sources), *fixed], np.int64)
    return lower, upper


def layout_of(question: PrivateQuestion) -> Layout:
    """Return what every client may send; its bounds are checked on shares."""
    plan, edges = question.plan, np.array(question.edges, np.int64)
    if plan.mode == "local":
        # One number, noise included: not even all parties together see the reading.
        both = np.array([local_bounds(plan, one) for one in question.sources], np.int64)
        return number_layout(both[:, 0], both[:, 1])
    lower, upper = _bounds(question)
    layout = histogram_layout(lower, upper, edges) if edges.size else number_layout(lower, upper)
    if plan.mode == "committee":
        return layout
    bound = np.full(len(lower), plan.share_bound, np.int64)
    if plan.mode == "parties":
        bound[: len(question.sources)] = 0
    return replace(layout, parts=(*layout.parts, Number("noise", -bound, bound)))


def inputs_of(
    question: PrivateQuestion, values: Mapping[str, int], randomness: Randomness
) -> dict[str, list[int]]:
    """Return what devices send, as their elements; each draws its own noise.

    Parameters
    ----------
    question
        What is asked.
    values : by device, steps
        Readings; a device that is missing sends nothing, one out of its bounds will be found out.
    randomness
        Where noise is drawn from.
    """
    plan, parties, names = question.plan, _parties(question), clients_of(question)
    lower, upper = _bounds(question)
    listed = np.array(
        [values.get(*one) for one in zip(names, lower.tolist(), strict=True)], np.int64
    )
    drawn = shares_of_noise(plan, len(parties or names), randomness)
    noise = np.array([0] * (len(names) - len(drawn)) + drawn, np.int64)
    if plan.mode == "local":
        # A device cannot be caught lying here, so an honest one keeps its own bounds.
        within = np.clip(listed, lower, upper).tolist()
        listed = np.array([rounded(plan, value) for value in within], np.int64) + noise
    edges = np.array(question.edges, np.int64) if question.edges else None
    rows = zip(names, encode_values(layout_of(question), listed, edges, noise=noise), strict=True)
    return {name: row.tolist() for name, row in rows if name in values or name in parties}


def mailbox_of(round_: PrivateRound) -> Callable[..., Mailbox]:
    """Return what makes a party's mailbox for this round."""
    return partial(BulkMailbox, layout=layout_of(round_.question))


def program_of(round_: PrivateRound, mailbox: Mailbox) -> Program:
    """Return a party's program: check inputs, add noise, open.

    Its result maps ``numbers`` to the opened integers, ``clients`` to the devices that counted,
    ``flags`` to why others did not, and ``silent`` to parties without valid noise.
    """
    question, count_min = round_.question, round_.count_min

    def program(mpc: Engine) -> Steps[dict[str, object]]:
        invariant(isinstance(mailbox, BulkMailbox), "the mailbox is one for many clients")
        batch = yield from bulk_intake(mpc, mailbox, count_min)  # type: ignore[arg-type]
        noisy = _parties(question)
        silent = sorted({noisy[name] for name in batch.flags if name in noisy})
        devices = [name for name in batch.clients if name not in noisy]
        check_presence(question, len(devices), len(silent), count_min)
        opened = yield from released(mpc, question, batch)
        return {
            "numbers": [str(value) for value in opened],
            "clients": devices,
            "flags": {name: why for name, why in batch.flags.items() if name not in noisy},
            "replaced": [],
            "silent": silent,
        }

    return program


def released(mpc: Mpc, question: PrivateQuestion, batch: BulkBatch) -> Steps[list[int]]:
    """Open the figure with its noise, in coarse steps."""
    plan, weights = question.plan, question.weights
    factors = np.array([weights.get(name, 0) for name in batch.names], np.int64)
    kept = np.where(batch.is_counted, factors, 0)
    if plan.mode == "local":
        return (yield from mpc.open(batch.number("value").weighted_sum(kept)))
    figure: Shares
    if question.edges:
        figure = batch.column_sums("bin", kept)
    else:
        figure = batch.number("value").weighted_sum(kept)
    figure = yield from coarsened(mpc, figure, plan.factor, plan.shift)
    if plan.mode == "committee":
        noise = yield from discrete_gaussian(mpc, len(figure), plan.charge.sigma)
    else:
        first = len(question.sources) if plan.mode == "parties" else 0
        rows = np.arange(first, len(batch.names)).reshape(-1, len(figure))
        noise = batch.number("noise")[rows.T.ravel()].sum(len(rows))
    return (yield from mpc.open(figure + noise))
