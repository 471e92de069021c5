"""The languages of the member's pages: English, and German from ``static/de.toml``.

The catalogue maps English texts to German ones. Its table ``page`` has the texts of the templates.
The keys of ``sentences`` are matched with finished sentences, such as those that a process has
reported, and ``%(name)s`` stands for any part. Whatever has no entry stays English.
"""

import re
import tomllib
from datetime import date
from functools import cache
from importlib import resources
from typing import Final

from starlette.requests import Request

from veilgrid.web.host import day_text

LANGUAGES: Final = ("en", "de")
LANGUAGE_COOKIE: Final = "veilgrid-language"
_PLACEHOLDER: Final = re.compile(r"%\((\w+)\)s")
_SENTENCE_END: Final = re.compile(r"(?<=\.) (?=\w)")
_DECIMAL: Final = re.compile(r"-?\d+\.\d+")


def language_of(request: Request) -> str:
    """Return the language that the user has chosen, or else the browser's first that we have."""
    if request.url.path.startswith("/api/"):
        return "en"
    accepted = request.headers.get("accept-language", "").lower().split(",")
    wanted = (request.query_params.get("lang"), request.cookies.get(LANGUAGE_COOKIE))
    codes = (*wanted, *(entry.strip()[:2] for entry in accepted))
    return next((code for code in codes if code in LANGUAGES and code), "en")


@cache
def catalogue(language: str, table: str = "sentences") -> dict[str, str]:
    """Return the translation of each English text in a table."""
    if language == "en":
        return {}
    file = resources.files("veilgrid.web").joinpath(f"static/{language}.toml")
    return dict(tomllib.loads(file.read_text(encoding="utf-8"))[table])


def translate(language: str, text: str) -> str:
    """Translate a finished text as a whole, or else sentence by sentence."""
    if language == "en":
        return text
    if (whole := catalogue(language).get(text)) is not None:
        return whole
    return " ".join(_sentence(language, part) for part in _SENTENCE_END.split(text))


def _sentence(language: str, text: str) -> str:
    if (known := catalogue(language).get(text)) is not None:
        return known
    for pattern, translation in _patterns(language):
        if match := pattern.fullmatch(text):
            return translation % {n: _part(language, n, v) for n, v in match.groupdict().items()}
    return text


def _part(language: str, name: str, text: str) -> str:
    """Translate what a placeholder stands for. Only one that is named ``phrase`` holds words."""
    if name != "phrase":
        return localise_number(language, text) if _DECIMAL.fullmatch(text) else text
    phrase = _sentence(language, text[:1].upper() + text[1:])
    return phrase[:1].lower() + phrase[1:]


@cache
def _patterns(language: str) -> list[tuple[re.Pattern[str], str]]:
    """Return the entries with placeholders, the most specific first."""
    patterns = []
    for key in sorted(catalogue(language), key=lambda key: -len(_PLACEHOLDER.sub("", key))):
        if len(parts := _PLACEHOLDER.split(key)) > 1:
            pieces = (f"(?P<{p}>.+?)" if n % 2 else re.escape(p) for n, p in enumerate(parts))
            patterns.append((re.compile("".join(pieces)), catalogue(language)[key]))
    return patterns


def localise_number(language: str, text: str) -> str:
    """Swap the decimal point and the thousands separator where the language does."""
    return text if language == "en" else text.translate(str.maketrans(".,", ",."))


def day_in_words(language: str, day: str, *, is_short: bool = False) -> str:
    """Return an ISO date like ``Monday, 1 June``."""
    if language == "en":
        return day_text(day, is_short=is_short)
    parsed = date.fromisoformat(day)
    weekday, month = (translate(language, f"{parsed:{code}}") for code in ("%A", "%B"))
    if is_short:
        return f"{weekday[:2]} {parsed.day}.{parsed.month}."
    return f"{weekday}, {parsed.day}. {month}"
