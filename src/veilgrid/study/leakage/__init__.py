"""Leakage measurements behind `veilgrid audit`."""
