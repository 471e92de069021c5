"""Addresses and tax numbers appear on statements, and only on those of the member concerned."""

import pandas as pd
import pytest

from veilgrid.billing.archive import load_period
from veilgrid.billing.run import bill
from veilgrid.billing.verification import verify_statement
from veilgrid.errors import InputError
from veilgrid.report.statements import save_bill

TABLE = """member,name,address,tax number,IBAN
issuer,Sun Co-op,"Ring 1; 1010 Wien",ATU00000000,AT00 0000
anna,Anna <b>,"Gasse 2; 1020 Wien",012345,
"""


def bill_with(folder, table, draw=1.0):
    times = pd.date_range("2026-06-01", periods=24, freq="h", tz="Europe/Vienna")
    readings = pd.DataFrame({"anna": draw, "ben": -0.5}, times)
    tariff = pd.DataFrame({"buy [EUR/kWh]": [0.30], "sell [EUR/kWh]": [0.06]})
    path = folder / "addresses.csv"
    path.write_text(table)
    options = {"unit": "kWh", "addresses": path if table else None}
    return bill(readings, tariff, community_price="0.15 EUR/kWh", **options)


def test_a_statement_carries_the_issuer_and_its_own_member_only(tmp_path):
    closed = save_bill(bill_with(tmp_path, TABLE), tmp_path / "bills")
    anna, ben = (path.read_text("utf-8") for path in sorted(closed.folder.glob("*/*.html")))
    assert all(text in anna for text in ("Anna &lt;b&gt;", "<br>1020 Wien", "012345"))
    assert all(text in page for text in ("ATU00000000", "AT00 0000") for page in (anna, ben))
    assert "Gasse" not in ben + (closed.folder / "terms.json").read_text()
    assert any("has no row for ben" in str(remark) for remark in closed.bill.remarks)
    stored = load_period(closed.folder).bill
    assert stored.statements == closed.bill.statements
    assert verify_statement(stored.statements[0], stored.terms).problems == []


def test_a_new_address_is_a_correction_and_an_omitted_one_is_kept(tmp_path):
    archive = tmp_path / "bills"
    save_bill(bill_with(tmp_path, TABLE), archive)
    assert not save_bill(bill_with(tmp_path, ""), archive).is_new
    moved = save_bill(bill_with(tmp_path, TABLE.replace("Gasse 2", "Gasse 3")), archive).bill
    assert (moved.revision, moved.statements[0].due_cents) == (1, 0)
    later = save_bill(bill_with(tmp_path, "", draw=2.0), archive).bill
    assert later.statements[0].recipient.lines == ("Gasse 3", "1020 Wien")


def test_repeated_rows_are_rejected_and_unknown_members_are_reported(tmp_path):
    with pytest.raises(InputError, match="repeats anna"):
        bill_with(tmp_path, TABLE + "anna,Other,,,\n")
    remarks = bill_with(tmp_path, TABLE + "benn,Ben,,,\n").remarks
    assert any("benn is not a member" in str(remark) for remark in remarks)
