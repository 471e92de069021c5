"""Simulated days with injected faults, used by `veilgrid simulate`."""
