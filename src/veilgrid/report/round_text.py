"""What a round of secure computation found, in plain words."""

from collections.abc import Mapping
from typing import Any, Final

APPROXIMATED_MIN: Final = 100
"""From so many devices on what a fleet has with a confidence is approximated closely."""


def promise(report: Mapping[str, Any]) -> tuple[float, str]:
    """Return the power to promise of a fleet in kW, and why that of the two figures.

    The figure with the confidence is exact for few devices and close for many; between them it is
    rough, and the proved bound, which never is too high, takes its place.
    """
    percent = f"{100 * report['confidence']:g} %"
    if report.get("method", "counts") == "counts":
        return report["capacity_kw"], f"there with {percent}, computed exactly"
    if report["devices"] >= APPROXIMATED_MIN:
        told = f"there with {percent}, closely approximated; where a shortfall is dear, promise "
        return report["capacity_kw"], f"{told}{report['certified_kw']:,.2f} kW, which is proved"
    rough = f"{report['capacity_kw']:,.2f} kW are likely, but that is rough for so few devices"
    return report["certified_kw"], f"proved to be there with {percent}; {rough}"


def figure_words(report: Mapping[str, Any], value: float) -> str:
    """Write a figure of ``veilgrid aggregate`` in the unit of its readings."""
    unit = report.get("unit", "")
    return with_unit(f"{value:,.6g}", f"{unit}²" if report["function"] == "variance" else unit)


def with_unit(text: str, unit: str) -> str:
    """Put a unit behind a number; none where the file did not say any."""
    return f"{text} {unit}" if unit else text


def market_title(report: Mapping[str, Any], units: Mapping[str, str]) -> str:
    """Say how much is traded at which price."""
    if report["price"] is None:
        is_possible = (report.get("welfare_optimum") or 0.0) > 0.0
        return "Nobody trades" if is_possible else "Nobody trades: no buyer pays what sellers ask"
    volume = with_unit(f"{report['volume']:,.6g}", units.get("quantity", ""))
    price = with_unit(f"{report['price']:,.6g}", units.get("price", ""))
    return f"{volume} traded at {price}"


def welfare_words(report: Mapping[str, Any], units: Mapping[str, str]) -> str:
    """Say what trading is worth to all, and why that is not the most possible."""
    worth, most = (
        with_unit(f"{report[key]:,.2f}", units.get("money", ""))
        for key in ("welfare", "welfare_optimum")
    )
    told = f"{worth} in all, measured by their own limits of price"
    if report["rule"] == "trade-reduction" and report["welfare"] < report["welfare_optimum"]:
        told += f"; {most} were possible, the rest keeps false prices from paying"
    return told


def trade_words(trade: Mapping[str, Any], units: Mapping[str, str]) -> str:
    """Say what somebody trades and pays or gets for it."""
    amount = with_unit(f"{trade['quantity']:,.6g}", units.get("quantity", ""))
    money = with_unit(f"{abs(trade['payment']):,.2f}", units.get("money", ""))
    is_buyer = trade["side"] == "buy"
    pays = trade["payment"] > 0 if trade["payment"] else is_buyer  # Prices may be below zero.
    return f"{'buys' if is_buyer else 'sells'} {amount}, {'pays' if pays else 'gets'} {money}"


def network_words(found: Mapping[str, Any]) -> str:
    """Say whether the network carries the trades, and at which time of its own clocks."""
    if found["passed"]:
        low, high = found["vm_min_pu"], found["vm_max_pu"]
        says = f"carries the trades, voltages {low:.4f} to {high:.4f} pu"
    elif found["withheld"]:
        says = f"cannot carry the trades, so nobody trades: {found['findings'][0]}"
    else:
        says = f"exceeds its limits without any trade: {found['findings'][0]}"
    return f"{found['start'].replace('T', ' ')}: {says}"
