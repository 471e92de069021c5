"""Deterministic simulation of state machines under network faults and crashes [runtime 8]."""

from veilgrid.runtime.simulator.adversaries import (
    Replaying,
    Rushing,
    Silent,
    Tampering,
    Twins,
    TwoFaced,
    tampered,
)
from veilgrid.runtime.simulator.checker import (
    Checker,
    Durability,
    NoSecretOnWire,
    SameOutcomes,
    Violation,
    canary_forms,
)
from veilgrid.runtime.simulator.sweep import SweepReport, replay_command, sweep
from veilgrid.runtime.simulator.world import CALM, Weather, World

__all__ = [
    "CALM",
    "Checker",
    "Durability",
    "NoSecretOnWire",
    "Replaying",
    "Rushing",
    "SameOutcomes",
    "Silent",
    "SweepReport",
    "Tampering",
    "Twins",
    "TwoFaced",
    "Violation",
    "Weather",
    "World",
    "canary_forms",
    "replay_command",
    "sweep",
    "tampered",
]
