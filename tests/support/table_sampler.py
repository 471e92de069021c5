"""Sample from the committee's table of a distribution function, without running its circuit."""

import numpy as np
import numpy.typing as npt

from veilgrid.mpc import noise


def sample_committee_table(sigma: float, count: int, seed: int) -> npt.NDArray[np.int64]:
    lowest, thresholds = noise.gaussian_thresholds(sigma)
    uniform = np.random.default_rng(seed).integers(0, 2**noise.SAMPLE_BITS, count)
    return lowest + np.searchsorted(np.array(thresholds), uniform, side="right")
