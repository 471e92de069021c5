"""A traffic model of the scheme ``neighbour``. Its messages are sized but never sent.

Commands would go down the tree and sums would come back up, with arrays as raw little-endian
doubles and 64-bit integers [coordination 11.1].

A site's *state* is its net demand plus the price divided by the ADMM penalty. The *working set* is
the network constraints that have been generated so far. Only the encoded sizes of these messages
matter, and they include the encoded names of types and fields.
"""

import msgspec

from veilgrid.coordination.loop import CoordinationRun


class SubtreeStart(msgspec.Struct, frozen=True, tag="Opened"):
    """Sent up once: the subtree's initial states and the sum of the magnitudes of its loads."""

    states: bytes
    load: bytes


class SubtreeStates(msgspec.Struct, frozen=True, tag=True):
    """Sent up: the sum of the states in the sender's subtree, (flow=2, interval)."""

    iteration: int
    states: bytes


class Level(msgspec.Struct, frozen=True, tag=True):
    """Sent down: the sender's squared voltage if the states were net demands, (interval,)."""

    iteration: int
    voltage: bytes


class Exceeded(msgspec.Struct, frozen=True, tag=True):
    """Sent up: the violations of the working set's constraints, zero outside the subtree."""

    iteration: int
    last_states: bytes


class Announced(msgspec.Struct, frozen=True, tag=True):
    """Sent down: the substation's price, all shadow prices and the new constraints."""

    iteration: int
    pass_: int
    price: bytes
    shadow_prices: bytes
    numbers: bytes
    intervals: bytes
    inner: float


class Candidates(msgspec.Struct, frozen=True, tag=True):
    """Sent up: the subtree's most violated constraint outside the working set, by interval."""

    iteration: int
    pass_: int
    number: bytes
    excess: bytes
    last_states: bytes


class PricesStand(msgspec.Struct, frozen=True, tag="Go"):
    """Sent down: no constraint is violated, and the last announced prices are final."""

    iteration: int


class SubtreeAnswer(msgspec.Struct, frozen=True, tag="Answered"):
    """Sent up: the subtree's net demand, its primal residual and the sums for the stopping rule.

    The movements of prices and targets are summed per interval.
    """

    iteration: int
    demand: bytes
    lack: bytes
    steps: tuple[float, ...]
    strides: tuple[float, ...]
    cost: float
    paid: float
    apart: float
    price_moved: bytes
    target_moved: bytes


class SubtreeGapRequest(msgspec.Struct, frozen=True, tag="Check"):
    """Sent down: a request for the optimality gap, with the sender's squared voltage."""

    iteration: int
    voltage: bytes


class SubtreeGap(msgspec.Struct, frozen=True, tag="Found"):
    """Sent up: the subtree's largest violation and voltage mismatch, and its total gap."""

    iteration: int
    excess: float
    apart: float
    site_gap: float


class Move(msgspec.Struct, frozen=True, tag=True):
    """Sent down: the parameters of the state update that begins ``iteration``."""

    iteration: int
    weights: tuple[float, ...]
    reach: float
    stretch: float
    is_retreat: bool
    powers: bytes


class RunOver(msgspec.Struct, frozen=True, tag="Closed"):
    """Sent down: the run has ended."""

    iteration: int
    status: str


Reply = SubtreeStart | SubtreeStates | Exceeded | Candidates | SubtreeAnswer | SubtreeGap
Command = Level | Announced | PricesStand | SubtreeGapRequest | Move | RunOver


def sweep_traffic(
    *, edge_count: int, interval_count: int, memory: int, run: CoordinationRun, has_limits: bool
) -> tuple[int, int]:
    """Estimate the messages and bytes of a run between neighbours.

    Parameters
    ----------
    edge_count, interval_count
        The size of the network and of the horizon.
    memory
        The memory of Anderson acceleration, which determines the number of inner products.
    run
        The run, with the working-set size of each network step and the checked iterations.
    has_limits
        If false, no voltages or violations have to be sent.
    """
    series, series_pair = bytes(8 * interval_count), bytes(16 * interval_count)
    messages: list[Reply | Command] = [SubtreeStart(series_pair, series)]
    gap_check_iterations, known_size = set(run.checked), 0
    iteration_count = run.outcome.iteration_count
    for iteration in range(1, iteration_count + 1):
        passes = run.announced[iteration - 1] if iteration <= len(run.announced) else [known_size]
        if has_limits:
            messages += [Level(iteration, series), Exceeded(iteration, bytes(8 * passes[0]))]
        for pass_number, working_set in enumerate(passes, 1):
            added_count, known_size = max(working_set - known_size, 0), working_set
            indices = bytes(8 * added_count)
            messages.append(
                Announced(
                    iteration, pass_number, series, bytes(8 * working_set), indices, indices, 0.0
                )
            )
            if has_limits:
                messages.append(Candidates(iteration, pass_number, series, series, series))
        if has_limits:
            messages.append(PricesStand(iteration))
        history = (0.0,) * min(iteration, memory)
        messages.append(
            SubtreeAnswer(
                iteration, series_pair, series_pair, history, history, 0.0, 0.0, 0.0, series, series
            )
        )
        if iteration in gap_check_iterations:
            messages += [SubtreeGapRequest(iteration, series), SubtreeGap(iteration, 0.0, 0.0, 0.0)]
        if iteration < iteration_count:
            messages += [
                Move(iteration + 1, history, 1.0, 0.0, False, series),
                SubtreeStates(iteration + 1, series_pair),
            ]
    messages.append(RunOver(iteration_count, run.outcome.status))
    byte_count = sum(len(msgspec.msgpack.encode(message)) for message in messages)
    return edge_count * len(messages), edge_count * byte_count
