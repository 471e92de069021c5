"""The options by which commands state what ``[tariff]`` states in ``scenario.toml``."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from veilgrid.errors import Finding, InputError
from veilgrid.scenario.downloads.price_formula import FORMULA_EXAMPLE, TEXT_EXAMPLE, read_formula
from veilgrid.scenario.downloads.sources import SourceOptions
from veilgrid.tables.diagnostics import Diagnostics
from veilgrid.tables.units import price_factor

_OPTIONS: Final = {
    "buy": "--buy",
    "sell": "--sell",
    "price": "--price-column",
    "unit": "--price-unit",
}
_SETTING: Final = re.compile(rf'\b({"|".join(_OPTIONS)}) = (?=")')
_SECTION: Final = " under [tariff] in scenario.toml"


@dataclass(frozen=True, kw_only=True)
class TariffOptions:
    """The texts of ``--buy``, ``--sell``, ``--price-column`` and ``--price-unit``."""

    buy: str = ""
    sell: str = ""
    price: str = ""
    unit: str = ""

    def section(self) -> dict[str, str]:
        """Return the keys of ``[tariff]`` that the options stand for."""
        return {key: text for key in _OPTIONS if (text := getattr(self, key))}

    def source(self, currency: str, diagnostics: Diagnostics) -> SourceOptions:
        """Parse the options, and add their warnings to ``diagnostics``.

        Raises
        ------
        InputError
            With each option that is invalid.
        """
        findings = Diagnostics()
        buy, sell = (
            read_formula(option, text, {"currency": currency}, findings) if text else None
            for option, text in (("--buy", self.buy), ("--sell", self.sell))
        )
        try:
            price_factor(self.unit or "kWh", currency)
        except ValueError:
            advice = f'give a unit in {currency}, such as "{currency}/MWh" or "ct/kWh"'
            findings.add_error("--price-unit", f"is {self.unit!r}", advice)
        if findings.errors:
            raise InputError(name_options(findings.errors))
        diagnostics.warnings += findings.warnings
        return SourceOptions(buy=buy, sell=sell, price=self.price, unit=self.unit)


def name_options(findings: Iterable[Finding]) -> list[Finding]:
    """Rewrite advice about those keys of ``[tariff]`` that have an option."""
    result = []
    for finding in findings:
        advice = finding.advice.replace(FORMULA_EXAMPLE, f'buy = "{TEXT_EXAMPLE}"')
        if _SETTING.search(advice):
            advice = _SETTING.sub(lambda match: f"{_OPTIONS[match[1]]} ", advice)
            finding = replace(
                finding, advice=advice.replace(_SECTION, "").replace("write ", "add ")
            )
        result.append(finding)
    return result
