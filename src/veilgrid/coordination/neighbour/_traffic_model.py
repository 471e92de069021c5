"""A traffic model of the scheme ``neighbour``. Its messages are sized but never sent.

The scheme is exchange ADMM with sums over the subtrees of the network. Commands would go down the
tree and sums would come back up, with arrays as raw little-endian doubles and 64-bit integers
[coordination 11.1].

A site's *target* is the ADMM copy of its net demand that the network can carry. The *working set*
is the network constraints that have been generated so far. Only the encoded sizes of these messages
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


class SenderVoltage(msgspec.Struct, frozen=True, tag="Level"):
    """Sent down: the sender's squared voltage if the states were net demands, (interval,)."""

    iteration: int
    voltage: bytes


class WorkingSetViolations(msgspec.Struct, frozen=True, tag="Exceeded"):
    """Sent up: the violations of the working set's constraints, zero outside the subtree."""

    iteration: int
    violations: bytes = msgspec.field(name="last_states")


class NetworkPrices(msgspec.Struct, frozen=True, tag="Announced"):
    """Sent down: the substation's price, all shadow prices and the new constraints."""

    iteration: int
    pass_: int
    price: bytes
    shadow_prices: bytes
    new_rows: bytes = msgspec.field(name="numbers")
    intervals: bytes
    tightening_margin: float = msgspec.field(name="inner")


class ViolatedConstraints(msgspec.Struct, frozen=True, tag="Candidates"):
    """Sent up: the subtree's most violated constraint outside the working set, by interval."""

    iteration: int
    pass_: int
    row: bytes = msgspec.field(name="number")
    excess: bytes
    last_states: bytes


class PricesFinal(msgspec.Struct, frozen=True, tag="Go"):
    """Sent down: no constraint is violated, and the last announced prices are final."""

    iteration: int


class SubtreeSolution(msgspec.Struct, frozen=True, tag="Answered"):
    """Sent up: the subtree's net demand, its primal residual and the sums for the stopping rule.

    The movements of prices and targets are summed per interval.
    """

    iteration: int
    demand: bytes
    residual: bytes = msgspec.field(name="lack")
    step_products: tuple[float, ...] = msgspec.field(name="steps")
    drift_products: tuple[float, ...] = msgspec.field(name="strides")
    cost: float
    payments: float = msgspec.field(name="paid")
    residual_max: float = msgspec.field(name="apart")
    price_movement: bytes = msgspec.field(name="price_moved")
    target_movement: bytes = msgspec.field(name="target_moved")


class SubtreeGapRequest(msgspec.Struct, frozen=True, tag="Check"):
    """Sent down: a request for the optimality gap, with the sender's squared voltage."""

    iteration: int
    voltage: bytes


class SubtreeGap(msgspec.Struct, frozen=True, tag="Found"):
    """Sent up: the subtree's largest violation and voltage mismatch, and its total gap."""

    iteration: int
    excess: float
    voltage_mismatch: float = msgspec.field(name="apart")
    site_gap: float


class StateUpdate(msgspec.Struct, frozen=True, tag="Move"):
    """Sent down: the parameters of the state update that begins ``iteration``."""

    iteration: int
    weights: tuple[float, ...]
    step_fraction: float = msgspec.field(name="reach")
    extrapolation: float = msgspec.field(name="stretch")
    is_undo: bool = msgspec.field(name="is_retreat")
    penalty_exponents: bytes = msgspec.field(name="powers")


class EndOfRun(msgspec.Struct, frozen=True, tag="Closed"):
    """Sent down: the run has ended."""

    iteration: int
    status: str


Reply = (
    SubtreeStart
    | SubtreeStates
    | WorkingSetViolations
    | ViolatedConstraints
    | SubtreeSolution
    | SubtreeGap
)
Command = SenderVoltage | NetworkPrices | PricesFinal | SubtreeGapRequest | StateUpdate | EndOfRun


def estimate_sweep_traffic(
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
    gap_check_iterations, known_size = set(run.gap_check_iterations), 0
    iteration_count = run.outcome.iteration_count
    for iteration in range(1, iteration_count + 1):
        passes = (
            run.working_set_sizes[iteration - 1]
            if iteration <= len(run.working_set_sizes)
            else [known_size]
        )
        if has_limits:
            messages += [
                SenderVoltage(iteration, series),
                WorkingSetViolations(iteration, bytes(8 * passes[0])),
            ]
        for pass_number, working_set in enumerate(passes, 1):
            added_count, known_size = max(working_set - known_size, 0), working_set
            indices = bytes(8 * added_count)
            messages.append(
                NetworkPrices(
                    iteration, pass_number, series, bytes(8 * working_set), indices, indices, 0.0
                )
            )
            if has_limits:
                messages.append(ViolatedConstraints(iteration, pass_number, series, series, series))
        if has_limits:
            messages.append(PricesFinal(iteration))
        history = (0.0,) * min(iteration, memory)
        messages.append(
            SubtreeSolution(
                iteration, series_pair, series_pair, history, history, 0.0, 0.0, 0.0, series, series
            )
        )
        if iteration in gap_check_iterations:
            messages += [SubtreeGapRequest(iteration, series), SubtreeGap(iteration, 0.0, 0.0, 0.0)]
        if iteration < iteration_count:
            messages += [
                StateUpdate(iteration + 1, history, 1.0, 0.0, False, series),
                SubtreeStates(iteration + 1, series_pair),
            ]
    messages.append(EndOfRun(iteration_count, run.outcome.status))
    byte_count = sum(len(msgspec.msgpack.encode(message)) for message in messages)
    return edge_count * len(messages), edge_count * byte_count
