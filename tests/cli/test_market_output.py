"""The terminal output of `veilgrid market`."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from veilgrid.cli import cli


@pytest.mark.parametrize(
    ("price", "buyer", "seller"), [(5, "pays", "receives"), (-5, "receives", "pays")]
)
def test_below_zero_the_seller_pays(tmp_path: Path, price: int, buyer: str, seller: str) -> None:
    path = tmp_path / "orders.csv"
    path.write_text(f"participant,side,price,quantity\na,buy,{price + 1},2\nb,sell,{price - 1},2\n")
    result = CliRunner().invoke(cli, ["market", str(path), "--rule", "uniform-price"]).stdout
    assert f"buys 2, {buyer} 10.00" in result
    assert f"sells 2, {seller} 10.00" in result
