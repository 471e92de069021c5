"""Run `veilgrid` with a wall clock that is ahead by the seconds in the file `$CLOCK_SHIFT_FILE`.

Timeouts use the monotonic clock and TLS uses the system's, so both stay real.
"""

import os
import sys
import threading
import time
from datetime import datetime, tzinfo
from pathlib import Path

_real_time = time.time
_shift_s = [0.0]


class _ShiftedDatetime(datetime):
    @classmethod
    def now(cls, tz: tzinfo | None = None) -> datetime:
        return datetime.fromtimestamp(time.time(), tz)


def _follow(path: Path) -> None:
    while True:
        time.sleep(0.2)
        _shift_s[0] = float(path.read_text())


def main() -> None:
    path = Path(os.environ["CLOCK_SHIFT_FILE"])
    _shift_s[0] = float(path.read_text())
    time.time = lambda: _real_time() + _shift_s[0]
    threading.Thread(target=_follow, args=(path,), daemon=True).start()
    from veilgrid.cli import main as run
    from veilgrid.deploy.devices import agent, mqtt_link

    agent.datetime = mqtt_link.datetime = _ShiftedDatetime
    sys.exit(run())


if __name__ == "__main__":
    main()
