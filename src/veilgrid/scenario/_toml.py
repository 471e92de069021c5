"""A TOML parser that explains common typing mistakes."""

import re
import tomllib
from typing import Any, Final

from veilgrid.tables.diagnostics import Diagnostics

_TYPOGRAPHIC_QUOTES: Final = "“”„‟‘’‚«»″"
_COMMON_MISTAKES: Final = (
    (rf"=.*[{_TYPOGRAPHIC_QUOTES}]", "has typographic quotes", 'write straight ones: "…"'),
    (r"=\s*[+-]?\d+,\d+\s*(#|$)", "has a decimal comma", "decimals are written with a point"),
    (
        r'=\s*"[^"]*\\',
        "has a backslash, which means something else between double quotes",
        "write / instead, or put the text in single quotes: '…'",
    ),
    (r"=\s*(True|False)\b", "has a capital letter", "write true or false"),
    (r'=\s*"[^"]*$', "has a quote that is not closed", 'put strings in double quotes: "…"'),
    (r"=\s*\d+[.,:\-/]\d+[.,:\-/]", "has a date without quotes", 'write it as a string: "…"'),
    (r"=\s*[+-]?[\d.]+\s*[^\W\d]", "has a unit after its number", "leave it out"),
    (r"=\s*[^\W\d]", "has a text without quotes", 'put strings in double quotes: "…"'),
    (r"=\s*(#|$)", "has no value", "write one, or leave the line out"),
    (r"^[^=]*$", "has no = between key and value", 'e.g. currency = "EUR"'),
)
"""The pattern, problem and remedy of each common mistake. The first matching pattern applies."""


def parse_toml(file: str, text: str, diagnostics: Diagnostics) -> dict[str, Any] | None:
    """Parse TOML, or report every offending line and return ``None``."""
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        reason = str(error)
    error_count = len(diagnostics.errors)
    keys: dict[str, int] = {}
    for line, content in enumerate(text.splitlines(), 1):
        location = f"{file} line {line}"
        if re.fullmatch(r"\s*\[+[\w.]+\]+\s*(#.*)?", content):
            keys.clear()
            continue
        try:
            for key in tomllib.loads(content):
                if key in keys:
                    diagnostics.add_error(
                        location, f"key {key} is already in line {keys[key]}", "keep one"
                    )
                keys.setdefault(key, line)
        except (ValueError, RecursionError):
            for pattern, problem, advice in _COMMON_MISTAKES:
                if re.search(pattern, content):
                    diagnostics.add_error(location, f"{problem}: {content.strip()[:60]}", advice)
                    break
    if len(diagnostics.errors) == error_count or "'''" in text or '"""' in text:
        del diagnostics.errors[error_count:]
        diagnostics.add_error(
            file, f"is not valid TOML: {reason}", 'put strings in double quotes: "…"'
        )
    return None
