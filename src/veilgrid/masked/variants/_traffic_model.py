"""A model of the traffic that a deployment of the comparison schemes would cause."""

from dataclasses import dataclass

ORDERING_OCTETS = 168
"""The size of the view, sequence number, digest, sender and signature of one ordering message."""


@dataclass
class Traffic:
    """Counters of the messages and bytes that a deployment would send."""

    validators: int
    messages: int = 0
    octets: int = 0

    def send(self, size: int, receivers: int = 1) -> None:
        """Count one message to several receivers."""
        self.messages += receivers
        self.octets += size * receivers

    def order(self, size: int) -> None:
        """Count one request to the ledger, which reaches every validator."""
        self.send(size, self.validators)

    def batch(self) -> None:
        """Count agreement on one batch: pre-prepare, prepare, commit between all validators."""
        n = self.validators
        self.send(ORDERING_OCTETS, (n - 1) + (n - 1) * (n - 1) + n * (n - 1))
