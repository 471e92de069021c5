"""A formula for the traffic of scheme ``neighbour``; these messages are sized but never sent.

Commands would go down the tree and sums would come back up, with arrays as raw little-endian
doubles and 64-bit integers [coordination 11.1].
"""

import msgspec

from veilgrid.coordination.loop import Coordinated


class SubtreeStart(msgspec.Struct, frozen=True, tag="Opened"):
    """Up, once: first states of the subtree, and what its loads draw in sum of magnitudes."""

    states: bytes
    load: bytes


class SubtreeStates(msgspec.Struct, frozen=True, tag=True):
    """Up: flow that the states of the sender's subtree add up to, (flow=2, interval)."""

    iteration: int
    states: bytes


class Level(msgspec.Struct, frozen=True, tag=True):
    """Down: the sender's squared voltage if states came true, (interval,)."""

    iteration: int
    voltage: bytes


class Exceeded(msgspec.Struct, frozen=True, tag=True):
    """Up: by how much states exceed the rows in play; zero for rows outside the subtree."""

    iteration: int
    last_states: bytes


class Announced(msgspec.Struct, frozen=True, tag=True):
    """Down: price at the substation, shadow prices of all rows in play, and which rows are new."""

    iteration: int
    pass_: int
    price: bytes
    shadow_prices: bytes
    numbers: bytes
    intervals: bytes
    inner: float


class Candidates(msgspec.Struct, frozen=True, tag=True):
    """Up: the most exceeded row of the subtree in each interval that is not in play."""

    iteration: int
    pass_: int
    number: bytes
    excess: bytes
    last_states: bytes


class PricesStand(msgspec.Struct, frozen=True, tag="Go"):
    """Down: no row is exceeded; the prices announced last stand."""

    iteration: int


class SubtreeAnswer(msgspec.Struct, frozen=True, tag="Answered"):
    """Up: net demand of the subtree, what it lacks to its targets, and sums for the decision.

    By how much prices and targets moved is added up for each interval.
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
    """Down: how far are you from your cheapest answer? With the sender's squared voltage."""

    iteration: int
    voltage: bytes


class SubtreeGap(msgspec.Struct, frozen=True, tag="Found"):
    """Up: largest excess and voltage difference of the subtree, sum of its optimality gaps."""

    iteration: int
    excess: float
    apart: float
    site_gap: float


class Move(msgspec.Struct, frozen=True, tag=True):
    """Down: make the next states like this; ``iteration`` is the one that begins."""

    iteration: int
    weights: tuple[float, ...]
    reach: float
    stretch: float
    is_retreat: bool
    powers: bytes


class RunOver(msgspec.Struct, frozen=True, tag="Closed"):
    """Down: the run is over."""

    iteration: int
    status: str


Reply = SubtreeStart | SubtreeStates | Exceeded | Candidates | SubtreeAnswer | SubtreeGap
Command = Level | Announced | PricesStand | SubtreeGapRequest | Move | RunOver


def sweep_traffic(
    *, edge_count: int, interval_count: int, memory: int, found: Coordinated, has_limits: bool
) -> tuple[int, int]:
    """Estimate the messages and bytes of a run between neighbours.

    Parameters
    ----------
    edge_count, interval_count
        Of the day.
    memory
        How many past iterations are mixed: of so many, inner products are added up.
    found
        The run: how many limits each network step had in play, and which plans were checked.
    has_limits
        Without any, nobody has to hear voltages or to say what is exceeded.
    """
    one, two = bytes(8 * interval_count), bytes(16 * interval_count)
    sent: list[Reply | Command] = [SubtreeStart(two, one)]
    checked, rows = set(found.checked), 0
    count = found.outcome.iteration_count
    for iteration in range(1, count + 1):
        passes = found.announced[iteration - 1] if iteration <= len(found.announced) else [rows]
        if has_limits:
            sent += [Level(iteration, one), Exceeded(iteration, bytes(8 * passes[0]))]
        for number, in_play in enumerate(passes, 1):
            new, rows = max(in_play - rows, 0), in_play
            places = bytes(8 * new)
            sent.append(Announced(iteration, number, one, bytes(8 * in_play), places, places, 0.0))
            if has_limits:
                sent.append(Candidates(iteration, number, one, one, one))
        if has_limits:
            sent.append(PricesStand(iteration))
        past = (0.0,) * min(iteration, memory)
        sent.append(SubtreeAnswer(iteration, two, two, past, past, 0.0, 0.0, 0.0, one, one))
        if iteration in checked:
            sent += [SubtreeGapRequest(iteration, one), SubtreeGap(iteration, 0.0, 0.0, 0.0)]
        if iteration < count:
            sent += [
                Move(iteration + 1, past, 1.0, 0.0, False, one),
                SubtreeStates(iteration + 1, two),
            ]
    sent.append(RunOver(count, found.outcome.status))
    octets = sum(len(msgspec.msgpack.encode(message)) for message in sent)
    return edge_count * len(sent), edge_count * octets
