"""Forwards to :mod:`veilgrid.billing.readings`."""

from veilgrid.billing.readings import has_offsets

__all__ = ["has_offsets"]
