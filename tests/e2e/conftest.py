"""Settings for the tests that start processes."""

import os

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call() -> None:
    """Let consecutive tests share a fork server, which is replaced if the environment changes."""
    os.environ.pop("PYTEST_CURRENT_TEST", None)
