"""Intervals have equal length, also across daylight saving changes."""

from datetime import UTC, datetime, timedelta

import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st

from veilgrid.grid.horizon import Horizon

ZONES = ("", "Europe/Berlin", "America/St_Johns", "Australia/Lord_Howe", "Asia/Kathmandu")


@given(
    zone=st.sampled_from(ZONES),
    first=st.datetimes(datetime(2000, 1, 1), datetime(2037, 1, 1), timezones=st.just(UTC)),  # noqa: DTZ001
    minutes=st.integers(1, 1440),
)
def test_local_times_are_equally_far_apart(zone: str, first: datetime, minutes: int) -> None:
    horizon = Horizon(
        start=first.isoformat(), interval_minutes=minutes, interval_count=50, time_zone=zone
    )
    moments = [time.astimezone(UTC) for time in horizon.local_times()]
    assert moments == [first + k * timedelta(minutes=minutes) for k in range(50)]
    assert horizon.local_time(50).astimezone(UTC) == moments[-1] + timedelta(minutes=minutes)


@pytest.mark.parametrize(
    ("zone", "day", "count"),
    [
        ("Europe/Berlin", "2025-10-26T00:00:00+02:00", 100),
        ("Europe/Berlin", "2026-03-29T00:00:00+01:00", 92),
        ("Europe/Berlin", "2026-05-04T00:00:00+02:00", 96),
        ("America/New_York", "2026-11-01T00:00:00-04:00", 100),
        ("Australia/Lord_Howe", "2026-04-05T00:00:00+11:00", 98),
        ("", "2025-10-26T00:00:00+02:00", 96),
    ],
)
def test_a_day_ends_where_pandas_has_the_next_midnight(zone: str, day: str, count: int) -> None:
    horizon = Horizon(start=day, interval_minutes=15, interval_count=count, time_zone=zone)
    times = pd.DatetimeIndex([*horizon.local_times(), horizon.local_time(count)])
    midnight = pd.Timestamp(day[:10])
    tomorrow = midnight + pd.Timedelta(days=1)
    expected = pd.date_range(midnight, tomorrow, freq="15min", tz=zone or "+02:00")
    assert list(times) == list(expected)


def test_the_repeated_hour_is_distinguished_by_its_offset() -> None:
    horizon = Horizon(
        start="2025-10-26T00:00:00+02:00",
        interval_minutes=60,
        interval_count=5,
        time_zone="Europe/Berlin",
    )
    shown = [time.isoformat()[11:] for time in horizon.local_times()]
    assert shown[2:4] == ["02:00:00+02:00", "02:00:00+01:00"]
    assert shown[4] == "03:00:00+01:00"
