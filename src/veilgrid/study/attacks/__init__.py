"""Manipulation experiments behind `veilgrid attack`."""
