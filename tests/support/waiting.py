"""The one way in which tests wait: for an event, with a limit that only a hanging test reaches.

`tests/test_house.py` rejects sleeps and time limits anywhere else. A time limit of the product that
has to expire runs on `tests.support.idle_clock`.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

T = TypeVar("T")

TIMEOUT_S = 600.0
"""A test gives up on an event after this time, so that a hanging process cannot stop the suite."""

PATIENCE_S = round(2 * TIMEOUT_S)
"""The ``patience_s`` and ``--wait`` of a test in which nobody is to be taken for silent.

The test gives up before a timeout excludes anybody, but not before a lost message is repeated.
"""

MOMENT_S = 0.2
"""The limit of a wait for something that must not happen. A busy machine cannot make it happen."""

_PAUSE_MIN_S = 0.002
_PAUSE_MAX_S = 0.05
_PAUSE_PER_CPU_S = 20
"""The pause after a costly check is this many times its CPU time, but at most a second."""


def _pauses(explain: Callable[[], object]) -> Iterator[float]:
    """Yield the pause after each check of a condition, and fail when the time is up."""
    began_s = time.monotonic()
    cost_s = 0.0
    while (waited_s := time.monotonic() - began_s) < TIMEOUT_S:
        pause_s = min(max(waited_s / 10, _PAUSE_MIN_S), _PAUSE_MAX_S)
        before_s = time.thread_time()
        yield max(pause_s, min(_PAUSE_PER_CPU_S * cost_s, waited_s, 1.0))
        cost_s = time.thread_time() - before_s
    raise AssertionError(f"the awaited event has not happened in {TIMEOUT_S:g} s\n{explain()}")


def wait_until(
    condition: Callable[[], T],
    explain: Callable[[], object] = str,
    *,
    is_possible: Callable[[], bool] = lambda: True,
) -> T:
    """Return the first true value of ``condition``.

    Parameters
    ----------
    explain
        Returns the text of a failure, such as the logs.
    is_possible
        Returns False once the event cannot happen any more, as when a process has ended.
    """
    pauses = _pauses(explain)
    while True:
        was_possible = is_possible()
        if value := condition():
            return value
        assert was_possible, f"the awaited event cannot happen any more\n{explain()}"
        time.sleep(next(pauses))


async def until(condition: Callable[[], object]) -> None:
    """Let the event loop run until ``condition`` holds."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s, f"the event has not happened in {TIMEOUT_S:g} s"
        await asyncio.sleep(_PAUSE_MIN_S)


def pause(seconds: float) -> None:
    """Pace a test or vary its timing. What it asserts must hold after a pause of any length."""
    time.sleep(seconds)


async def pause_task(seconds: float) -> None:
    """Like `pause`, for a coroutine."""
    await asyncio.sleep(seconds)
