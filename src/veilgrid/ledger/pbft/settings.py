"""Timing and window settings of a replica [ledger 3.5, 4.1, 5.1]."""

from dataclasses import dataclass
from typing import Final

MILLISECOND_NS: Final = 1_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSettings:
    """The settings of a replica. The first two must be the same on all replicas.

    Attributes
    ----------
    checkpoint_interval
        The number of sequence numbers between two checkpoints.
    window_length
        The distance between the low and the high watermark.
    pipeline
        The maximum number of batches that a primary has in flight.
    batch_delay_ns
        How long a primary waits for more requests before it proposes a batch.
    view_timeout_ns
        The request timeout that starts a view change. It doubles with each view change.
    status_ns
        The interval between status messages.
    """

    checkpoint_interval: int = 64
    window_length: int = 128
    pipeline: int = 4
    batch_delay_ns: int = 0
    view_timeout_ns: int = 1000 * MILLISECOND_NS
    status_ns: int = 200 * MILLISECOND_NS
