"""A wall clock that all processes of a test share, and that the test moves in jumps.

    CLOCK_SHIFT_FILE=FILE python -m tests.support.shifted_clock COMMAND ...

runs `veilgrid COMMAND ...` on that clock. Timeouts use the monotonic clock and stay real.
Certificates are issued on the shifted clock. OpenSSL only knows the system's clock, so its check
of their dates is replaced by the same check on the shifted one, at the end of each handshake.
"""

import contextlib
import mmap
import os
import ssl
import sys
import time
from collections.abc import Iterator
from datetime import datetime, timedelta, tzinfo
from pathlib import Path
from typing import Any

from cryptography.x509 import CertificateBuilder

_NO_CHECK_TIME = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME."""
_system_time = time.time


class _ShiftedDatetime(datetime):
    @classmethod
    def now(cls, tz: tzinfo | None = None) -> datetime:
        return datetime.fromtimestamp(time.time(), tz)


class ShiftedClock:
    """The offset from the system's clock, in a file that every process maps into memory."""

    def __init__(self, path: Path) -> None:
        self.path = path
        if not path.exists():
            path.write_bytes(bytes(8))
        with path.open("r+b") as file:
            self._shift_s = memoryview(mmap.mmap(file.fileno(), 8)).cast("d")

    def now(self) -> float:
        return _system_time() + self._shift_s[0]

    def set(self, moment: datetime) -> None:
        self._shift_s[0] = moment.timestamp() - _system_time()

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Put this process on the shifted clock."""
        handshake, wrap = ssl.SSLSocket.do_handshake, ssl.SSLContext.wrap_socket

        def wrap_socket(context: ssl.SSLContext, *arguments: Any, **options: Any) -> ssl.SSLSocket:
            context.verify_flags |= _NO_CHECK_TIME
            return wrap(context, *arguments, **options)

        def do_handshake(link: ssl.SSLSocket, *arguments: Any) -> None:
            handshake(link, *arguments)
            if peer := link.getpeercert():
                first, last = (
                    ssl.cert_time_to_seconds(peer[key]) for key in ("notBefore", "notAfter")
                )
                if not first <= self.now() <= last:
                    error = ssl.SSLCertVerificationError(1, "certificate has expired")
                    error.verify_code, error.verify_message = 10, "certificate has expired"
                    error.reason = "CERTIFICATE_VERIFY_FAILED"
                    raise error

        def shift_date(name: str) -> Any:
            method = getattr(CertificateBuilder, name)
            return lambda builder, at: method(builder, at + timedelta(seconds=self._shift_s[0]))

        patches = [
            (time, "time", self.now),
            (ssl.SSLContext, "wrap_socket", wrap_socket),
            (ssl.SSLSocket, "do_handshake", do_handshake),
            (CertificateBuilder, "not_valid_before", shift_date("not_valid_before")),
            (CertificateBuilder, "not_valid_after", shift_date("not_valid_after")),
        ]
        with contextlib.ExitStack() as stack:
            for owner, name, value in patches:
                stack.callback(setattr, owner, name, getattr(owner, name))
                setattr(owner, name, value)
            yield


def skip_long_waits() -> None:
    """Adapt this process to a clock that jumps."""
    from veilgrid.admin import maintenance
    from veilgrid.community.sums.schedule import Schedule
    from veilgrid.home.devices import agent, live_site, mqtt_link
    from veilgrid.node import main as node

    # Two long waits on the monotonic clock: for maintenance, and for a party that is gone.
    maintenance._WAKE_S, options = 5.0, node.ServeOptions
    node.ServeOptions = lambda **values: options(**values | {"grace_s": 1.0})
    agent.datetime = mqtt_link.datetime = _ShiftedDatetime
    # The clock skips most minutes, so the signal and the controller's step come once an hour.
    live_site._STEP_S, set_up = 5400.0, Schedule.__init__

    def set_up_hourly(schedule: Schedule, *arguments: Any) -> None:
        set_up(schedule, *arguments)
        schedule.period_s = 3600.0

    Schedule.__init__ = set_up_hourly


def main() -> None:
    with ShiftedClock(Path(os.environ["CLOCK_SHIFT_FILE"])).installed():
        from veilgrid.cli import main as run

        skip_long_waits()
        sys.exit(run())


if __name__ == "__main__":
    main()
