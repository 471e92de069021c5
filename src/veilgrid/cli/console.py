"""Terminal output of text that contains names from the user."""

import re
from typing import Any, Final

from rich.console import Console
from rich.text import Text

_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def escape_controls(text: str) -> str:
    """Spell out control characters, so that a name cannot send commands to the terminal."""
    return _CONTROL.sub(lambda match: f"\\x{ord(match[0]):02x}", text)


class _PlainConsole(Console):
    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(escape_controls(text), **options)


def plain_console(*, stderr: bool = False) -> Console:
    """Return a console that prints ``[winter]`` and ``:sun:`` as typed, not as markup or emoji."""
    return _PlainConsole(stderr=stderr, markup=False, emoji=False, highlight=False)
