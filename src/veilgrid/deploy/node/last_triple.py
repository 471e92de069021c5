"""Remember which of four parties sat out, so that the next day begins with the triple that worked.

The record is only a hint [sealed 4.12]. Without it a day may lose one attempt to a timeout.
"""

from contextlib import suppress
from pathlib import Path

from veilgrid.deploy.settings import Settings
from veilgrid.pki import write_private


def read_spare(settings: Settings) -> str:
    """Return the party that sat out on the last day that had a result, or an empty string."""
    with suppress(OSError, UnicodeDecodeError):
        return _path(settings).read_text("utf-8")
    return ""


def write_spare(settings: Settings, spare: str) -> None:
    """Record the party that sat out today."""
    with suppress(OSError):  # A full disk is reported when the journal is written.
        write_private(_path(settings), spare.encode())


def _path(settings: Settings) -> Path:
    return settings.state_folder / f"{settings.node}.spare"
