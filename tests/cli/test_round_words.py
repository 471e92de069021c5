"""What rounds print for people: what to promise, who trades what, a unit at every number."""

from pathlib import Path

import pytest

from tests.support.command import call, parsed

BIDS = """participant,side,{price},{quantity}
anna,sell,0.10,5
bert,sell,0.14,3
dora,buy,0.25,4
emil,buy,0.20,3
"""
READINGS = """source,{value},tier,lower,upper
home-1,3.2,household,0,20
home-2,2.9,household,0,20
station,3.1,dso,0,20
"""


def _fleet(path: Path, count: int) -> Path:
    rows = [f"d{place},{5 + place % 3},0.05" for place in range(count)]
    path.write_text("\n".join(["device,capacity_kw,failure_probability", *rows]) + "\n")
    return path


@pytest.mark.parametrize(
    ("count", "key", "why"),
    [
        (10, "capacity_kw", "computed exactly"),
        (80, "certified_kw", "certified to be available"),
        (150, "capacity_kw", "closely approximated"),
    ],
)
def test_a_fleet_is_told_what_to_promise(
    count: int, key: str, why: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    fleet = _fleet(tmp_path / "fleet.csv", count)
    found = parsed(call(capsys, "capacity", fleet, "--seed", 1, "--json")[1])
    _, out, _ = call(capsys, "capacity", fleet, "--seed", 1)
    first = out.splitlines()[0]
    assert first.startswith(f"firm         {found[key]:,.2f} kW: ")
    assert why in first
    assert found["certified_kw"] < found["capacity_kw"], "there are two figures to choose from"


def test_a_market_says_who_trades_what(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    bids = tmp_path / "bids.csv"
    bids.write_text(BIDS.format(price="price (EUR/kWh)", quantity="quantity (kWh)"))
    found = parsed(call(capsys, "market", bids, "--json")[1])
    assert found["units"] == {"price": "EUR/kWh", "quantity": "kWh", "money": "EUR"}
    assert found["trades"]
    _, out, _ = call(capsys, "market", bids)
    for trade in found["trades"]:
        does = "buys" if trade["side"] == "buy" else "sells"
        line = next(one for one in out.splitlines() if one.startswith(trade["participant"]))
        assert f"{does} {trade['quantity']:g} kWh" in line
        assert f"{abs(trade['payment']):.2f} EUR" in line


@pytest.mark.parametrize(
    ("price", "quantity", "units"),
    [
        ("price (ct/kWh)", "quantity (kWh)", ("ct/kWh", "kWh", "ct")),
        ("price (EUR/MWh)", "quantity (kWh)", ("EUR/kWh", "kWh", "EUR")),
        ("price (EUR/MWh)", "quantity (MW)", ("EUR/MWh", "MW", "EUR an hour")),
        ("price ($/kWh)", "quantity (kWh)", ("", "kWh", "")),
        ("price", "quantity", ("", "", "")),
    ],
)
def test_units_are_those_in_which_numbers_are_told(
    price: str,
    quantity: str,
    units: tuple[str, str, str],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    bids = tmp_path / "bids.csv"
    bids.write_text(BIDS.format(price=price, quantity=quantity))
    found = parsed(call(capsys, "market", bids, "--json")[1])
    assert tuple(found["units"].values()) == units
    said = "to show units" in call(capsys, "market", bids)[1]
    assert said == ("" in units)


@pytest.mark.parametrize(("header", "unit"), [("value (kW)", " kW"), ("value", "")])
def test_a_figure_has_the_unit_of_its_readings(
    header: str, unit: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    readings = tmp_path / "readings.csv"
    readings.write_text(READINGS.format(value=header))
    _, out, _ = call(capsys, "aggregate", readings, "--function", "sum")
    assert out.splitlines()[0] == f"sum          9.2{unit}"
