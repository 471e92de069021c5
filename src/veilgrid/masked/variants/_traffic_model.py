"""Estimate the network traffic of ledger-based schemes that only run in one process."""

from dataclasses import dataclass

ORDERING_MESSAGE_BYTES = 168
"""The size of the view, sequence number, digest, sender and signature of one ordering message."""


@dataclass
class Traffic:
    """Counters of the messages and bytes that a deployment would send."""

    validator_count: int
    message_count: int = 0
    byte_count: int = 0

    def count_message(self, size: int, receivers: int = 1) -> None:
        """Count one message to several receivers."""
        self.message_count += receivers
        self.byte_count += size * receivers

    def count_request(self, size: int) -> None:
        """Count one request to the ledger, which reaches every validator."""
        self.count_message(size, self.validator_count)

    def count_batch(self) -> None:
        """Count pBFT consensus on one batch: the pre-prepare, prepare and commit messages."""
        n = self.validator_count
        self.count_message(ORDERING_MESSAGE_BYTES, (n - 1) + (n - 1) * (n - 1) + n * (n - 1))
