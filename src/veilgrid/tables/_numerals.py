"""Parse numbers as people and spreadsheets write them, such as 1.234,5 or 1,234.5 kW.

One mark may be a decimal mark or stand between thousands: ``1.250`` is 1.25 or 1250. Each number
is therefore read both ways, and what has only one reading tells how the others are meant.
"""

import re
from dataclasses import dataclass
from typing import Final

from veilgrid.tables.units import Unit, unit_of

_CANONICAL: Final = re.compile(
    r"-?(\d+(\.(\d{1,2}|\d{4,}))?|(0|\d{4,})\.\d+|\d+\.\d+(?=[eE]))([eE][+-]?\d+)?", re.ASCII
)
_WRITTEN: Final = re.compile(
    r"(?P<front>[^\d.,\s+-]*)\s*(?P<sign>[+-]?)\s*(?P<inner>[^\d.,\s+-]*)\s*"
    r"(?P<body>\d[\d.,' ]*|[.,]\d+)(?P<exponent>[eE][+-]?\d+)?(?P<minus>-?)(?P<unit>[^\d].*)?"
)
_THOUSANDS: Final = r"\d+|[1-9]\d{{0,2}}(?:(?P<mark>[{}' ])(?:\d{{2,3}}(?P=mark))*\d{{3}})"
_WITH_POINT: Final = re.compile(rf"(?P<whole>{_THOUSANDS.format(',')})?(?:\.(?P<decimals>\d*))?")
_WITH_COMMA: Final = re.compile(rf"(?P<whole>{_THOUSANDS.format('.')})?(?:,(?P<decimals>\d*))?")
_PLAIN: Final[dict[int, int | str]] = {
    **{code: code - 0xFEE0 for code in range(0xFF01, 0xFF5F)},  # full-width signs
    **dict.fromkeys(map(ord, "−–—‒"), "-"),
    **dict.fromkeys(map(ord, "’‘`´"), "'"),
}


@dataclass(frozen=True, slots=True)
class Numeral:
    """A number in a cell.

    Attributes
    ----------
    with_point, with_comma
        What it is if decimals are written with a point, and with a comma; empty if it cannot be.
    unit
        That stands beside it.
    """

    with_point: str
    with_comma: str
    unit: Unit | None = None


def is_canonical(text: str) -> bool:
    """Whether a text is a number with a decimal point that cannot be read otherwise."""
    return _CANONICAL.fullmatch(text) is not None


def numeral_of(text: str) -> Numeral | None:
    """Read a number that may have thousands marks, a sign behind or brackets, and a unit."""
    text = text.translate(_PLAIN)
    in_brackets = re.fullmatch(r"\((.*\d.*)\)", text)
    found = _WRITTEN.fullmatch(in_brackets[1].strip() if in_brackets else text)
    if found is None:
        return None
    beside = found["front"] + found["inner"] + (found["unit"] or "").strip()
    unit = unit_of(beside) if beside else None
    signs = (found["sign"] == "-") + bool(found["minus"]) + bool(in_brackets)
    if (beside and unit is None) or signs > 1:
        return None
    sign, exponent = "-" * signs, found["exponent"] or ""
    point, comma = (
        one and f"{sign}{one}{exponent}"
        for one in (_reading(rule, found["body"].rstrip()) for rule in (_WITH_POINT, _WITH_COMMA))
    )
    return Numeral(point, comma, unit) if point or comma else None


def _reading(rule: re.Pattern[str], body: str) -> str:
    found = rule.fullmatch(body)
    if found is None:
        return ""
    whole = re.sub(r"\D", "", found["whole"] or "")
    return f"{whole or '0'}.{found['decimals']}" if found["decimals"] else whole
