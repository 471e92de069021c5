"""A traffic model of consensus ADMM, in which arrays count as raw little-endian doubles."""

import msgspec
import numpy as np

from veilgrid.coordination.public.float_bytes import encode_doubles


class Weights(msgspec.Struct, frozen=True, tag=True):
    """The weights of Anderson acceleration or the final status, sent down in each iteration.

    An empty tuple of weights undoes the last step.
    """

    iteration: int
    weights: tuple[float, ...]
    status: str = ""


class Copies(msgspec.Struct, frozen=True, tag=True):
    """The sender's copies of an edge's variables, sent both ways in each iteration."""

    iteration: int
    copies: bytes


class SubtreeResiduals(msgspec.Struct, frozen=True, tag="Judged"):
    """A subtree's input to acceleration and the stopping rule, sent up in each iteration.

    It holds the inner products with past residuals, the largest difference between two copies of a
    variable, and the largest change of their average.
    """

    iteration: int
    inner_products: tuple[float, ...] = msgspec.field(name="row")
    primal_residual: float = msgspec.field(name="apart")
    average_change: float = msgspec.field(name="moved")


Message = Weights | Copies | SubtreeResiduals


def estimate_consensus_traffic(
    edge_count: int, interval_count: int, acceleration_sizes: list[tuple[int, int]], status: str
) -> tuple[int, int]:
    """Estimate the messages and bytes of a run of consensus ADMM.

    For each iteration, ``acceleration_sizes`` holds the number of inner products sent up and of
    weights sent down. In the last iteration, ``status`` replaces the weights unless it is empty,
    which means that the run did not finish.
    """
    zeros = encode_doubles(np.zeros((3, interval_count)))
    message_count = byte_count = 0
    for iteration, (product_count, weight_count) in enumerate(acceleration_sizes, start=1):
        is_last = iteration == len(acceleration_sizes) and bool(status)
        per_edge: tuple[Message, ...] = (
            Copies(iteration, zeros),
            Copies(iteration, zeros),
            SubtreeResiduals(iteration, (0.0,) * product_count, 0.0, 0.0),
            Weights(iteration, () if is_last else (0.0,) * weight_count, status if is_last else ""),
        )
        message_count += edge_count * len(per_edge)
        byte_count += edge_count * _encoded_size(per_edge)
    return message_count, byte_count


def _encoded_size(messages: tuple[Message, ...]) -> int:
    return sum(len(msgspec.msgpack.encode(message)) for message in messages)
