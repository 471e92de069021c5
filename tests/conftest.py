"""Fixtures that every part of the suite shares."""

import gc
import os

import pytest
from hypothesis import HealthCheck, settings

from veilgrid.runtime.gc_tuning import tune

tune()
# Several files are tested at a time: threads that wait by spinning would starve the others.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# A failing example prints how to replay it; time is never asserted, so no deadline.
settings.register_profile(
    "default", deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
# Everybody draws the same examples, so that a first run passes or fails for a reason.
settings.register_profile("same", parent=settings.get_profile("default"), derandomize=True)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "same"))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin with the files that take longest, so that none of them is left for the end."""
    items.sort(key=lambda item: item.path.parent.name != "e2e")


def pytest_collection_finish() -> None:
    """Spare garbage collections all modules and tests, which stay to the end."""
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call() -> None:
    """Let consecutive tests share a fork server, which is replaced if the environment changes."""
    os.environ.pop("PYTEST_CURRENT_TEST", None)
