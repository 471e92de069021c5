"""The public terms of one billing period: time axis, sharing key, members, prices and fees.

The *sharing key* is the rule that allocates the feed-in of an energy community to its members, and
the energy so allocated is *shared energy*.
"""

import hashlib
from calendar import monthrange
from collections import Counter
from datetime import timedelta
from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from veilgrid.billing.sharing import SharingKey
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Integers

TERMS_FORMAT: Final = "veilgrid billing terms 1"
PRICE_DECIMALS: Final = 8
"""Prices per kWh are rounded to this many decimal places."""
POWER_MAX_KW: Final = 1000.0
WEIGHT_SUM_MAX: Final = 10**8
"""The sum to which the members' integer weights are scaled if they cannot be exact."""


class Member(msgspec.Struct, frozen=True):
    """A member, its weight in the sharing key, and its membership ``first <= t < end``.

    ``share`` is relative to the other members' shares, and ``t`` is the index of an interval.
    """

    name: str
    share: float
    first: int
    end: int


class BillingTerms(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that determines a bill except for the readings. All participants know it.

    Attributes
    ----------
    community
        The community's name.
    horizon
        The intervals of the billing period.
    key
        The sharing key: the rule that allocates the feed-in to the members.
    buy, sell : (interval,), currency per kWh
        The tariff for energy that is not shared.
    community_price : currency per kWh
        The price of shared energy.
    network_fee : currency per kWh
        The fee on shared energy, which its receiver pays.
    membership_fee : currency per member and calendar month
        The fixed fee, which is charged in proportion for part of a month.
    vat_percent
        The tax on all charges. Credits for feed-in carry no tax.
    power_max_kw
        The largest average power that a reading may represent.
    party_keys
        The verification keys of the MPC parties; empty if the bill is computed in plaintext.
    """

    format: str = TERMS_FORMAT
    community: str
    currency: str
    horizon: Horizon
    key: SharingKey
    members: tuple[Member, ...]
    buy: tuple[float, ...]
    sell: tuple[float, ...]
    community_price: float
    network_fee: float = 0.0
    membership_fee: float = 0.0
    vat_percent: float = 0.0
    power_max_kw: float = POWER_MAX_KW
    party_keys: tuple[bytes, ...] = ()

    def digest(self) -> str:
        """Return the SHA-256 digest that MPC inputs, signed results and statements refer to."""
        return hashlib.sha256(msgspec.msgpack.encode(self)).hexdigest()

    def membership_mask(self) -> NDArray[np.bool_]:
        """Return which members belong to the community, with shape (members, intervals)."""
        intervals = np.arange(self.horizon.interval_count)
        return np.array([(m.first <= intervals) & (intervals < m.end) for m in self.members])

    def weights(self) -> Integers:
        """Return integers in proportion to the shares.

        The proportions are exact for shares with up to six decimal places. Other shares are
        rounded to a hundred-millionth of their sum.
        """
        shares = np.array([member.share for member in self.members]) * 1e6
        weights = np.rint(shares).astype(np.int64)
        is_exact = np.allclose(weights, shares, rtol=1e-12, atol=0)
        if not is_exact or weights.sum() > WEIGHT_SUM_MAX * int(np.gcd.reduce(weights)):
            weights = np.rint(shares / shares.sum() * WEIGHT_SUM_MAX).astype(np.int64)
        reduced: Integers = weights // max(int(np.gcd.reduce(weights)), 1)
        return reduced

    def months(self) -> list[float]:
        """Return each membership's length in calendar months; a month's days count equally."""
        horizon = self.horizon
        per_day = timedelta(days=1) / timedelta(minutes=horizon.interval_minutes)
        days = [time.date() for time in horizon.local_times()]
        counts = Counter(days)
        # Days of 23 and 25 hours are whole days. Only the period's ends can be partial days.
        is_whole = dict.fromkeys(counts, True)
        is_whole[days[0]] = f"{horizon.local_time(0):%H%M}" == "0000"
        is_whole[days[-1]] &= f"{horizon.local_time(len(days)):%H%M}" == "0000"
        parts = [
            1 / ((counts[day] if is_whole[day] else per_day) * monthrange(day.year, day.month)[1])
            for day in days
        ]
        elapsed: Floats = np.concatenate([[0.0], np.cumsum(parts)])
        return [round(float(elapsed[m.end] - elapsed[m.first]), 9) for m in self.members]

    def period(self) -> str:
        """Return the period's label, for example ``2026-06`` or ``2026-06-01_2026-06-07``."""
        start, end = (self.horizon.local_time(t) for t in (0, self.horizon.interval_count))
        if f"{start:%H%M}{end:%H%M}" != "00000000":
            return f"{start:%Y-%m-%dT%H%M}_{end:%Y-%m-%dT%H%M}"
        first, last = start.date(), end.date() - timedelta(days=1)
        if first.day == 1 and end.day == 1 and first == last.replace(day=1):
            return f"{first:%Y-%m}"
        return str(first) if first == last else f"{first}_{last}"
