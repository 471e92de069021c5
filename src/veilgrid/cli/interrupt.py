"""Ctrl-C that reaches us whatever the solvers do.

OSQP installs its own handler of SIGINT while it solves and puts the former one back afterwards;
several at once put back each other's, and ours is lost for good. So the signal is blocked in all
threads, and one thread waits for it: then no handler matters.
"""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def blocked() -> Iterator[None]:
    """Block SIGINT in this thread and in those that it starts; one that came is kept for later."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@contextmanager
def asked_to_end() -> Iterator[Callable[[], bool]]:
    """Return whether Ctrl-C or SIGTERM has asked for an end; a second time interrupts at once.

    An interruption in the midst of a library's call could leave its locks taken for good.
    """
    is_asked = False

    def ask(*_: object) -> None:
        nonlocal is_asked
        if is_asked:
            raise KeyboardInterrupt
        is_asked = True

    held = {number: signal.signal(number, ask) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        yield lambda: is_asked
    finally:
        for number, former in held.items():
            signal.signal(number, former)
