"""Nothing is opened or sent in a note unless the table of disclosure allows it.

Each test of two worlds changes one home's data so that the allowed outputs stay the same, and
compares everything that the parties open and that the other participants can decrypt.
"""

import sys
from collections import Counter, defaultdict
from datetime import date
from pathlib import Path

import msgspec
import numpy as np
import pytest
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, SealedBox

import veilgrid
from tests.deploy.test_meter_files import drop
from tests.deploy.test_service_sums import NAMES, live_services
from tests.support.billing_service import PARTIES, BillingService
from tests.support.disclosures import DISCLOSURES, PACKAGES, find_openings, manual_table
from tests.support.sum_services import offer_mw
from veilgrid.control import secure_signal
from veilgrid.deploy.service.billing import bill_client, bill_operator
from veilgrid.deploy.service.billing.bill_messages import BillInput
from veilgrid.deploy.service.billing.bills import Note
from veilgrid.deploy.service.sums.messages import SlotResult
from veilgrid.errors import InvariantError
from veilgrid.mpc import Engine
from veilgrid.signature import derive_decryption_key

SOURCE = Path(veilgrid.__file__).parent
LISTED = Counter(function for disclosure in DISCLOSURES for function in disclosure.opened_in)
PADDED = {f for d in DISCLOSURES if "pad" in d.content or "mask" in d.label for f in d.opened_in}
DAY = date(2026, 10, 22)


def module_of(path: Path) -> str:
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts)


def test_the_table_lists_exactly_the_openings_of_the_source() -> None:
    """A new call that opens something needs a row, and so a decision on who may learn it."""
    paths = [path for package in PACKAGES for path in (SOURCE / package).rglob("*.py")]
    texts = {module_of(path): path.read_text() for path in paths}
    found = [find_openings(m, text) for m, text in texts.items() if "mpc" in text or "Box" in text]
    assert sum(found, Counter()) == LISTED


def test_the_manual_has_this_table() -> None:
    page = Path(__file__).parents[2] / "docs" / "protocols" / "security.md"
    assert manual_table() in page.read_text()


def test_a_planted_opening_is_not_in_the_table() -> None:
    source, line = Path(secure_signal.__file__).read_text(), "    (last,) = yield from bisect_path("
    planted = source.replace(line, f"    yield from mpc.open(curve)\n{line}")
    assert find_openings("control.secure_signal", planted) - LISTED


@pytest.fixture
def opened(monkeypatch) -> list:
    """Collect the unmasked values that the programs open, each with the function that does so."""
    values = []

    def recording(method):
        def record(caller, opening):
            result = yield from opening
            values.append((caller, np.array(result).tolist()))
            return result

        def call(*arguments, **options):
            frame, opening = sys._getframe(1), method(*arguments, **options)
            module = frame.f_globals["__name__"].removeprefix("veilgrid.")
            caller = f"{module}.{frame.f_code.co_name}"
            return (
                opening
                if module.startswith("mpc.") or caller in PADDED
                else record(caller, opening)
            )

        return call

    for name in ("open", "open_negative", "open_elements", "open_words"):
        monkeypatch.setattr(Engine, name, recording(getattr(Engine, name)))
    return values


def live_views(opened: list) -> list:
    """Return what the parties and cara see if anna draws 1 kW more or less, and ben the rest."""
    views = []
    for shift_kw in (1.0, -1.0):
        opened.clear()
        services, results = live_services(NAMES[:3], 3), []

        def watch(_sender, send, results=results):
            results += [send] if isinstance(send.message, SlotResult) else []
            return send

        services.tamper = watch
        services.inputs["anna"].offer = offer_mw(2.0 + shift_kw)
        services.inputs["ben"].offer = offer_mw(2.0 - shift_kw)
        services.run(8)
        assert services.inputs["cara"].signals
        views.append((list(opened), results))
    return views


def test_the_live_signal_is_the_same_for_two_splits_of_one_demand(opened) -> None:
    first, second = live_views(opened)
    assert first[0]
    assert first == second


def test_two_worlds_show_a_planted_opening_of_one_offer(opened, monkeypatch) -> None:
    find_invalid = secure_signal._find_invalid

    def leak(mpc, vectors, bounds):
        yield from mpc.open_negative(vectors["anna"] - vectors["ben"])
        return (yield from find_invalid(mpc, vectors, bounds))

    monkeypatch.setattr(secure_signal, "_find_invalid", leak)
    first, second = live_views(opened)
    assert first != second


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    rules = {"billing_period": "day", "billing_wait_hours": 0}
    street = BillingService.create(tmp_path_factory.mktemp("street"), NAMES[:3], **rules)
    street.found(DAY)
    street.publish(DAY)
    return street


def billing_views(template, home: Path, opened: list, seconds: float = 500) -> list[dict]:
    """Return each participant's view if ben's washing machine runs at 1:00, and if at 3:00."""
    views = []
    for hour in (1, 3):
        opened.clear()
        street, notes = template.copy_to(home / str(hour)), set()

        def watch(_sender, send, notes=notes):
            notes.update(
                send.message.body.notes.values() if type(send.message) is BillInput else ()
            )
            return send

        hours = np.arange(24)
        kwh = {"home-1": 0.3 - 2.0 * (hours == 12), "home-3": np.full(24, 0.4)}
        drop(street, "all_kwh.csv", kwh | {"home-2": 0.2 + 1.5 * (hours == hour)}, DAY)
        street.tamper, street.now_s = watch, street.period(DAY).due_s(0)
        street.start(*street.nodes())
        street.run(seconds)
        view = defaultdict(list, opened=list(opened))
        for node in (*PARTIES, "anna-site", "ben-site", "cara-site"):
            key = derive_decryption_key(street.settings(node).signer()).reveal_to("the test")
            view[node] = [text for note in notes if (text := decrypt(key, note))]
        for name in ("anna", "cara"):
            view[name] = [s.total_cents for b in street.bills(DAY, name) for s in b.statements]
        views.append(view)
    return views


def decrypt(key: bytes, note: bytes) -> Note | None:
    try:
        return msgspec.msgpack.decode(SealedBox(PrivateKey(key)).decrypt(note), type=Note)
    except CryptoError:
        return None


def test_only_a_member_itself_can_tell_when_it_has_used_energy(template, tmp_path, opened) -> None:
    first, second = billing_views(template, tmp_path, opened)
    assert all(first[part] for part in ("opened", "anna", "anna-site"))
    assert [part for part in first if first[part] != second[part]] == ["ben-site"]


def test_a_planted_note_with_a_neighbours_readings_is_refused(template, tmp_path, monkeypatch):
    all_meters = {}

    def generous_note(addresses, meters, *rest):
        all_meters.update(meters)
        return Note(addresses, dict(all_meters), *rest)

    monkeypatch.setattr(bill_operator, "Note", generous_note)
    with pytest.raises(InvariantError, match="a note concerns only"):
        billing_views(template, tmp_path / "refused", [], 20)
    monkeypatch.setattr(bill_client, "_check_note", lambda *_: None)
    first, second = billing_views(template, tmp_path / "unchecked", [], 20)
    assert first["anna-site"] != second["anna-site"]
