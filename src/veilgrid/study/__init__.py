"""Experiments: what attackers gain and learn, and how the system behaves under injected faults."""
