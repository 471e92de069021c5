"""The description of a process that runs one state machine, and its result [runtime 7].

A factory is a top-level function. It is called with those of these keyword arguments that it
declares: ``me``, ``arguments`` (decoded into its annotated type), ``records`` (the contents of its
journal, oldest first), ``randomness``, ``peers`` (sorted NodeIds of all processes), ``signer`` and
``verify_keys`` (NodeId to ed25519 key). Nothing is pickled.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from veilgrid.machine import NodeId
from veilgrid.secret import Secret


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSpec:
    """One process to run.

    Attributes
    ----------
    factory
        ``package.module:function``, as the module's docstring describes it.
    messages
        ``package.module:name`` of the union of messages that its machine sends and receives.
    arguments
        The factory's ``arguments``: any value that msgspec can encode.
    records
        ``package.module:name`` of the union of journal records, for a machine that persists any.
    journal
        The file of the journal (write-ahead log). None creates a temporary one, encrypted with a
        key that exists only in the supervisor's memory.
    journal_key : 32 bytes
        The key that encrypts the journal at rest. Without it, a named journal is readable on disk.
    outcome_count
        The number of outcomes after which the process counts as done. It keeps serving its peers.
    compute_threads
        See :class:`~veilgrid.runtime.driver.Driver`.
    audit
        The file of the audit log; None for no log.
    """

    node: NodeId
    factory: str
    messages: str
    arguments: Any = None
    role: str = "party"
    records: str | None = None
    journal: Path | None = None
    journal_key: Secret[bytes] | None = None
    outcome_count: int = 1
    compute_threads: int = 1
    audit: Path | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessResult:
    """The outcomes and resource usage of one process.

    Attributes
    ----------
    outcomes
        The machine's outcomes, decoded into the requested type or into lists, maps and numbers.
    exit_code
        0, the code of an error, 70 for a bug, or minus the signal that ended it.
    seconds
        The time from the start of the machine to its last outcome.
    bytes_sent, bytes_received
        The bytes of all frames with their headers, without TLS and TCP overhead.
    peak_memory_bytes
        The largest resident size. For a killed process it is at least the supervisor's own.
    processor_seconds
        User and system time of all its threads.
    outcome_seconds
        The time of each outcome since the machine's latest start. Empty for an in-process run.
    """

    node: NodeId
    outcomes: list[Any]
    exit_code: int
    seconds: float = 0.0
    bytes_sent: int = 0
    bytes_received: int = 0
    frames_sent: int = 0
    peak_memory_bytes: int = 0
    processor_seconds: float = 0.0
    stderr: str = ""
    outcome_seconds: tuple[float, ...] = ()
