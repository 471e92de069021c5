"""The sizes of random sweeps, which are small in `make test` and full in `make nightly`."""

import os

IS_NIGHTLY = os.environ.get("HYPOTHESIS_PROFILE") == "default"
"""`make nightly` selects this profile to draw new random examples."""


def sweep_size(quick: int, nightly: int) -> int:
    """Return the number of seeds or examples for this run."""
    return nightly if IS_NIGHTLY else quick
