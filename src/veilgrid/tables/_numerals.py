"""Parse numbers as people and spreadsheets write them, such as 1.234,5 or 1,234.5 kW.

A single mark may be a decimal mark or a thousands separator, so ``1.250`` is 1.25 or 1250. Each
number is therefore parsed both ways, and the unambiguous ones determine how to read the others.
"""

import re
from dataclasses import dataclass
from typing import Final

from veilgrid.tables.units import Unit, unit_of

CANONICAL: Final = re.compile(
    r"-?(\d+(\.(\d{1,2}|\d{4,}))?|(0|\d{4,})\.\d+|\d+\.\d+(?=[eE]))([eE][+-]?\d+)?", re.ASCII
)
"""An unambiguous number with a decimal point."""
_THREE_DECIMALS: Final = re.compile(r"-?[1-9]\d{0,2}\.\d{3}", re.ASCII)
_NUMBER_WITH_UNIT: Final = re.compile(
    r"(?P<front>[^\d.,\s+-]*)\s*(?P<sign>[+-]?)\s*(?P<inner>[^\d.,\s+-]*)\s*"
    r"(?P<body>\d[\d.,' ]*|[.,]\d+)(?P<exponent>[eE][+-]?\d+)?(?P<minus>-?)(?P<unit>[^\d].*)?"
)
_THOUSANDS: Final = r"\d+|[1-9]\d{{0,2}}(?:(?P<mark>[{}' ])(?:\d{{2,3}}(?P=mark))*\d{{3}})"
_WITH_POINT: Final = re.compile(rf"(?P<whole>{_THOUSANDS.format(',')})?(?:\.(?P<decimals>\d*))?")
_WITH_COMMA: Final = re.compile(rf"(?P<whole>{_THOUSANDS.format('.')})?(?:,(?P<decimals>\d*))?")
_TO_ASCII: Final[dict[int, int | str]] = {
    **{code: code - 0xFEE0 for code in range(0xFF01, 0xFF5F)},  # full-width characters
    **dict.fromkeys(map(ord, "−–—‒"), "-"),
    **dict.fromkeys(map(ord, "’‘`´"), "'"),
}


@dataclass(frozen=True, slots=True)
class Numeral:
    """A number in a cell.

    Attributes
    ----------
    with_point, with_comma
        The number if the decimal mark is a point, and if it is a comma. It is empty if the text is
        invalid with that mark.
    unit
        The unit that is written in the cell.
    """

    with_point: str
    with_comma: str
    unit: Unit | None = None


def parse_numeral(text: str) -> Numeral | None:
    """Parse a number with optional thousands separators, trailing sign, brackets and unit."""
    if _THREE_DECIMALS.fullmatch(text):  # Most cells of a meter's file look like this.
        return Numeral(text, text.replace(".", ""))
    text = text.translate(_TO_ASCII)
    in_brackets = re.fullmatch(r"\((.*\d.*)\)", text)
    match = _NUMBER_WITH_UNIT.fullmatch(in_brackets[1].strip() if in_brackets else text)
    if match is None:
        return None
    unit_text = match["front"] + match["inner"] + (match["unit"] or "").strip()
    unit = unit_of(unit_text) if unit_text else None
    signs = (match["sign"] == "-") + bool(match["minus"]) + bool(in_brackets)
    if (unit_text and unit is None) or signs > 1:
        return None
    sign, exponent = "-" * signs, match["exponent"] or ""
    point, comma = (
        digits and f"{sign}{digits}{exponent}"
        for digits in (
            _parse_digits(pattern, match["body"].rstrip()) for pattern in (_WITH_POINT, _WITH_COMMA)
        )
    )
    return Numeral(point, comma, unit) if point or comma else None


def _parse_digits(pattern: re.Pattern[str], body: str) -> str:
    match = pattern.fullmatch(body)
    if match is None:
        return ""
    integer_part = re.sub(r"\D", "", match["whole"] or "")
    return f"{integer_part or '0'}.{match['decimals']}" if match["decimals"] else integer_part
