"""Fixtures that every part of the suite shares."""

import gc
import os
import re
from collections.abc import Generator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from veilgrid.runtime.gc_tuning import tune

_NEEDS_DATA = re.compile(r"beside the checkout|no licence to ship|/shared\b")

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


def _fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    """Under ``VEILGRID_STRICT_SKIPS``, fail a test that lacks a program or library.

    A test may still be skipped if it runs only on request, which its reason shows by naming a
    variable, or if it needs the data that is kept outside the repository and that is absent.
    """
    if not (report.skipped and os.environ.get("VEILGRID_STRICT_SKIPS")):
        return
    if hasattr(report, "wasxfail"):
        return
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
    lacks_data = not (Path(__file__).parents[2] / "shared").is_dir()
    if not re.search(r"VEILGRID_[A-Z]", reason) and not (lacks_data and _NEEDS_DATA.search(reason)):
        report.outcome, report.longrepr = "failed", f"unexpected skip. {reason}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_if_skipped(report)
    return report


def pytest_collection_finish() -> None:
    """Spare garbage collections all modules and tests, which stay to the end."""
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call() -> None:
    """Let consecutive tests share a fork server, which is replaced if the environment changes."""
    os.environ.pop("PYTEST_CURRENT_TEST", None)
