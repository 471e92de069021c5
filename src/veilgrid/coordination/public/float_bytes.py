"""Arrays as little-endian doubles, for messages, journals and digests."""

import numpy as np
import numpy.typing as npt

from veilgrid.grid.network import Floats


def octets_of(values: npt.ArrayLike) -> bytes:
    """Write an array as little-endian doubles."""
    return np.ascontiguousarray(values, dtype="<f8").tobytes()


def doubles_in(octets: bytes) -> Floats:
    """Read a flat array without a check or a copy; what peers say takes :func:`floats_of`."""
    return np.frombuffer(octets, dtype="<f8")


def floats_of(octets: bytes, *shape: int) -> Floats | None:
    """Read an array of this shape, None if it is none; -1 stands for one unknown length."""
    if len(octets) % 8:
        return None
    flat = doubles_in(octets)
    known = int(np.prod([length for length in shape if length >= 0]))
    if -1 in shape:
        if known == 0 or len(flat) % known:
            return None
    elif len(flat) != known:
        return None
    if not bool(np.isfinite(flat).all()):
        return None
    return flat.reshape(shape).copy()
