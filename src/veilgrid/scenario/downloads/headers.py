"""Patterns that identify the columns of meter exports, forecasts and price lists.

A register is one counter of an electricity meter, such as the one for the night tariff.
"""

import re
import unicodedata
from collections.abc import Mapping
from typing import Final

from veilgrid.scenario.downloads.time_columns import split_words
from veilgrid.tables.units import unit_of

FEED_IN: Final = re.compile(
    r"return|export|inject|feed ?in|einspeis|teruglever|invoeding|\b2 8 \d|\bto grid"
)
PRODUCTION: Final = re.compile(
    r"produ[ck]|generat|erzeug|yield|ertrag|opwek|\bpv\b|solar|estimate|\bwatt"
)
CONSUMPTION: Final = re.compile(
    r"consum|conso\b|verbrauch|verbruik|usage|\bload\b|forbrug|förbruk|kulutus"
)
IMPORT: Final = re.compile(
    r"import|bezug|afname|offtake|pr[ée]l[èe]vement|purchased|from grid|\bactive energy|"
    r"ele[ck]tricit|delivered|\b1 8 \d"
)
AUXILIARY: Final = re.compile(
    r"\b(gas|water|costs?|kosten|price|preis|voltage|current|temp|temperature|status|quality|"
    r"min v|max [vw]|reactive|capacitief|inductief|capacitive|inductive|frequency|ean|serial|"
    r"meter ?(id|number|nummer)|id|standing charge|estimate ?[19]0|p[19]0|irradiance|[gd][hnt]i)\b"
)
IDENTIFIER: Final = re.compile(
    r"\b(meter|member|bus|site|name|device|customer|household|ean|id|zähler\w*|mpan|path)\b"
)
UNIT_COLUMN: Final = re.compile(r"units?|eenheid|(mess)?einheit|unité|uom|unit of measure\w*")
AUCTION: Final = re.compile(r"sequence|auction|auktion")
NO_CONSUMPTION: Final = re.compile(
    r"geen verbruik|no consumption|pas de consommation|kein verbrauch", re.IGNORECASE
)
OTHER_COMMODITIES: Final = frozenset({"gas", "water", "wasser"})
PERIOD_ENERGY: Final = "watt_hours_period"
"""Forecast.Solar's energy of the period that ends at the given time."""
_PRICE: Final = re.compile(r"price|preis|prijs|prix|precio|pris|hinta|tarif|\brate\b|\blmp\b|vat")
_REGISTER_SUFFIX: Final = re.compile(
    r"\b([tl]?\d|low|high|normal|dal|piek|day|night|dag|nacht|ht|nt|phase|[abc])\b"
)
_IMPLIED_UNITS: Final = (
    (r"pv estimate|pv power rooftop", "kW"),
    (r"watts", "W"),
    (r"watt hours( period)?", "Wh"),
    (r"electricity ?[12]( returned)?( .*tariff)?", "kWh"),
)
"""Units that Solcast, Forecast.Solar and DSMR-reader do not write into their headers."""


def unit_in(label: str) -> str:
    """Return the unit of power, energy or price that a header contains anywhere, if any."""
    label = unicodedata.normalize("NFKC", label)
    bracketed = re.findall(r"[\[(]([^\])]*)[\])]", label)
    spaced = re.sub(r"[\s_]*/[\s_]*|[\s_]per[\s_]", "/", label)
    tokens = [
        re.sub(r"^\w{4,}/(?=[kM]?Wh?$)", "", token) for token in re.split(r"[\s_.,()\[\]]+", spaced)
    ]
    for text in (*bracketed, *tokens):
        unit = unit_of(text)
        if unit and unit.kind in ("power", "energy", "price", "reactive", "reactive energy"):
            return str(text)
    header_words = split_words(label)
    return next(
        (unit for pattern, unit in _IMPLIED_UNITS if re.fullmatch(pattern, header_words)), ""
    )


def currencies_in(label: str) -> list[str]:
    """Return the currency codes that are words of a header, as in ``SpotPriceDKK``."""
    units = {token.upper(): unit_of(token) for token in split_words(label).split()}
    return [code for code, unit in units.items() if unit and unit.currencies == {code}]


def is_auxiliary(label: str) -> bool:
    """Return whether a header names something other than active power or energy."""
    units = [unit_of(text) for text in re.findall(r"[\[(]([^\])]*)[\])]", label)]
    has_other_unit = any(unit and unit.kind in ("voltage", "share", "money") for unit in units)
    return has_other_unit or "°" in label or bool(AUXILIARY.search(split_words(label)))


def load_columns(labels: Mapping[int, str]) -> list[int]:
    """Return the columns whose sum is the load of one meter; empty if that is ambiguous.

    Total consumption is preferred to the import from the grid. Tariff registers and phases of the
    same quantity are summed.
    """
    header_words = {
        position: split_words(label)
        for position, label in labels.items()
        if not is_auxiliary(label)
    }
    header_words = {
        position: text
        for position, text in header_words.items()
        if not FEED_IN.search(text) and not PRODUCTION.search(text) and "batter" not in text
    }
    for pattern in (CONSUMPTION, IMPORT):
        if matching := [
            position for position, text in header_words.items() if pattern.search(text)
        ]:
            stems = {split_words(re.sub(r"\(.*\)", "", labels[position])) for position in matching}
            stems = {"".join(_REGISTER_SUFFIX.sub("", stem).split()).rstrip("12") for stem in stems}
            units = {unit_in(labels[position]) for position in matching}
            return matching if len(stems) == len(units) == 1 else []
    return list(header_words) if len(header_words) == 1 else []


def forecast_columns(labels: Mapping[int, str]) -> list[int]:
    """Return the column with the expected generation; empty if that is ambiguous."""
    header_words = {
        position: split_words(label)
        for position, label in labels.items()
        if not is_auxiliary(label)
    }
    for pattern in (split_words(PERIOD_ENERGY), "^watts$", PRODUCTION.pattern, ""):
        matching = [position for position, text in header_words.items() if re.search(pattern, text)]
        if matching:
            is_load = CONSUMPTION.search(header_words[matching[0]]) or IMPORT.search(
                header_words[matching[0]]
            )
            return matching if len(matching) == 1 and (pattern or not is_load) else []
    return []


def price_columns(labels: Mapping[int, str], currency: str) -> list[int]:
    """Return the column with the market price; empty if that is ambiguous."""
    header_words = {position: split_words(label) for position, label in labels.items()}
    candidates = [
        position
        for position in header_words
        if "/" in unit_in(labels[position]) or _PRICE.search(header_words[position])
    ]
    candidates = candidates or list(header_words)
    for preferred in ("day ahead", rf"\b{re.escape(currency.casefold())}\b"):
        candidates = [
            position for position in candidates if re.search(preferred, header_words[position])
        ] or candidates
    return candidates if len(candidates) == 1 else []
