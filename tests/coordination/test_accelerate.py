"""Acceleration by mixing of former steps."""

import numpy as np

from veilgrid.coordination.anderson import GuardedAnderson


def test_acceleration_that_forgot_starts_with_plain_steps() -> None:
    """Images of another map mixed in would lead anywhere."""
    mixer = GuardedAnderson(memory=5, interval=2)
    rng = np.random.default_rng(1)
    for _ in range(5):
        mixer.mix(rng.normal(size=4), rng.normal(size=4))
    mixer.forget()
    point, step = rng.normal(size=4), rng.normal(size=4)
    np.testing.assert_array_equal(mixer.mix(point, step), point + step)
    assert not mixer.is_striding
