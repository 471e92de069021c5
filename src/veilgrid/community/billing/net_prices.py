"""The logged prices net of VAT, as a bill that adds VAT needs them [docs/prices.md].

Everything follows from the log, so all parties decide alike. A logged price cannot be read again,
and the operator alone must not change it. Unknown VAT is therefore settled by a charter,
with the approvals and the notice of any other.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from veilgrid.community.daily.charter_values import stored_values, values_on
from veilgrid.community.daily.messages import Reading, ReadingVat
from veilgrid.community.daily.prices import PRICES, day_terms, logged_readings
from veilgrid.community.daily.sources import Quantity, Source
from veilgrid.community.daily.vat import reading_vat, removal_note
from veilgrid.community.deployment_file import INPUTS_FILE
from veilgrid.community.log.view import LogState, add_days
from veilgrid.errors import Finding, InputError


class VatRemoval:
    """Converts the readings of the prices for one bill, and records the VAT that it has removed.

    Attributes
    ----------
    is_needed
        Whether the bill adds VAT, at the community's rate or at one in its table of members.
    """

    def __init__(self, log: LogState, last_day: str) -> None:
        self._log = log
        self._vat_percent = log.charter_on(last_day).deployment.vat_percent
        table = values_on(log, last_day).tables.members
        conditions = [row.conditions for row in table.rows] if table else []
        has_own_rates = any(own.vat_percent or own.credit_vat_percent for own in conditions)
        self.is_needed = self._vat_percent > 0.0 or has_own_rates
        self._removed: dict[tuple[Quantity, float], set[str]] = {}

    def net_reading(self, day: str, quantity: Quantity, reading: Reading) -> Reading:
        """Return a day's reading without VAT, if the bill adds VAT.

        Raises
        ------
        InputError
            The log does not say how much VAT the reading includes.
        """
        if not self.is_needed or all(value is None for value in reading.values):
            return reading
        vat = self._logged_vat(day, quantity, reading)
        percent = None if vat is None else vat.percent
        if percent is None:
            percent = self._declared_percent(day, quantity)
        if percent == 0.0:
            return reading
        if vat is None:
            raise InputError([self._unrecorded_error(day, quantity)])
        if percent is None:
            raise InputError([self._unknown_error(day, quantity)])
        self._removed.setdefault((quantity, percent), set()).add(day)
        surcharge = self._bounded_surcharge(day, reading, vat)
        divisor = 1.0 + percent / 100.0
        values = tuple(
            None if value is None else (value - surcharge) / divisor + surcharge
            for value in reading.values
        )
        return replace(reading, values=values)

    def changes_day(self, day: str) -> bool:
        """Return whether the log has prices of a day that include VAT; raises as `net_reading`."""
        if not self.is_needed:
            return False
        changes = [
            self.net_reading(day, quantity, reading) != reading
            for quantity in PRICES
            for reading in logged_readings(self._log, day, quantity)
        ]
        return any(changes)

    def remarks(self) -> list[Finding]:
        """Return a remark on each rate that has been removed."""
        return [
            Finding(
                f"the {quantity} prices",
                f"included {percent:g} % VAT on {len(days)} day(s) from {min(days)} to "
                f"{max(days)}, which has been removed",
            )
            for (quantity, percent), days in sorted(self._removed.items())
        ]

    def _bounded_surcharge(self, day: str, reading: Reading, vat: ReadingVat) -> float:
        """Return the surcharge per MWh, at most as large as the logged and the typical prices.

        A net price lies between the logged one and the surcharge, which only the operator knows.
        """
        typical = day_terms(self._log, day).typical
        prices = (*reading.values, *typical.buy, *typical.sell)
        limit = max(abs(float(price)) for price in prices if price is not None)
        return max(-limit, min(1e3 * vat.surcharge_per_kwh, limit))

    def _logged_vat(self, day: str, quantity: Quantity, reading: Reading) -> ReadingVat | None:
        """Return what the log knows of a reading's VAT; None until the operator has said that."""
        source = day_terms(self._log, day).source(quantity)
        if source.is_public or not source.source:
            return reading_vat(source, self._log.charter_on(day).deployment.vat_percent)
        if isinstance(reading.vat, ReadingVat):
            return reading.vat
        # An earlier release has read it. It removed only a sensor's VAT, and then with a note.
        if any(note.startswith(removal_note(quantity)) for note in reading.notes):
            return ReadingVat(0.0)
        vat = next(self._later_statements(day, quantity), None)
        if vat is None or (vat.percent == 0.0 and not vat.was_removed):
            return vat
        # Only a charter can name a rate afterwards, because that changes decided prices.
        return replace(vat, percent=None)

    def _later_statements(self, day: str, quantity: Quantity) -> Iterator[ReadingVat]:
        last_day = self._log.next_open_day
        while day <= last_day:
            for reading in logged_readings(self._log, day, quantity):
                if isinstance(reading.vat, ReadingVat):
                    yield reading.vat
            day = add_days(day, 1)

    def _declared_percent(self, day: str, quantity: Quantity) -> float | None:
        """Return the first statement of a charter about a day, or raise until that one starts."""
        for index, enacted in enumerate(self._log.charters):
            if (values := stored_values(self._log, index)) is None:
                continue
            source: Source = getattr(values.sources.config, quantity)
            if day > source.logged_vat_until:
                continue
            if enacted.start_day > self._log.today:
                problem = f"wait for the charter that states their VAT, from {enacted.start_day} on"
                raise InputError([Finding(f"the {quantity} prices of {day}", problem)])
            return source.logged_vat_percent
        return None

    def _unknown_error(self, day: str, quantity: Quantity) -> Finding:
        rate = f"{self._vat_percent:g}" if self._vat_percent else "PERCENT"
        keys = self._statement(quantity, rate)
        first_step = ""
        source = day_terms(self._log, self._log.next_open_day).source(quantity)
        if source.is_public and reading_vat(source, self._vat_percent).percent is None:
            keys += f" {quantity}.includes_vat_percent={rate}"
        elif source.source and not source.is_public:
            first_step = (
                f"state includes_vat_percent = {rate} in the operator's {INPUTS_FILE}, and "
            )
        return Finding(
            f"the {quantity} prices of {day}",
            "may include VAT, which their bill would add again, so it waits",
            f"{first_step}have `veilgrid charter set DIR {keys}` approved; give the rate that they "
            "include, or 0 if they are net",
        )

    def _unrecorded_error(self, day: str, quantity: Quantity) -> Finding:
        return Finding(
            f"the {quantity} prices of {day}",
            "were read by an earlier release, which did not record whether they include VAT",
            "keep the operator's process running until the next gate closure, or have `veilgrid "
            f"charter set DIR {self._statement(quantity, '0')}` approved if they are net",
        )

    def _statement(self, quantity: Quantity, rate: str) -> str:
        """Return the keys that cover all days before a charter that is approved today starts."""
        notice_days = self._log.charter_on(self._log.today).deployment.notice_days
        last_day = add_days(self._log.next_open_day, notice_days)
        return f"{quantity}.logged_vat_percent={rate} {quantity}.logged_vat_until={last_day}"
