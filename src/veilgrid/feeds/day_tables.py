"""Put the tables that a user supplies for one day in the place of those of the typical day."""

from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from veilgrid.community.daily.calendar import move_to_horizon
from veilgrid.errors import InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.for_date import table_names_in, with_tables
from veilgrid.scenario.scenario import Scenario


def scenario_on(
    typical: Scenario, horizon: Horizon, files: Mapping[str, bytes], price_unit: str = ""
) -> Scenario:
    """Return a typical day on ``horizon``; the tables among ``files`` replace its own.

    On the day of a clock change, a table may have the rows of that day or those of an ordinary one.
    Prices without a unit are in ``price_unit``, or else per MWh.

    Raises
    ------
    InputError
        A table is invalid.
    """
    scenario = move_to_horizon(typical, horizon)
    if not table_names_in(files):
        return scenario

    def apply(base: Scenario) -> Scenario:
        if not price_unit:
            return with_tables(base, files)
        settings = f'price_unit = "{price_unit}"\n'.encode() + base.files()["scenario.toml"]
        return with_tables(base, {**files, "scenario.toml": settings})

    try:
        return apply(scenario)
    except InputError as error:
        if horizon.interval_count == typical.horizon.interval_count:
            raise
        standard_day = replace(horizon, interval_count=typical.horizon.interval_count, time_zone="")
        try:
            return move_to_horizon(apply(move_to_horizon(typical, standard_day)), horizon)
        except InputError:
            raise error from None


def states_price_unit(typical: Scenario, horizon: Horizon, files: Mapping[str, bytes]) -> bool:
    """Return whether the valid tariff table among ``files`` states the unit of all its prices.

    A table can do so in many ways, so this tests whether another default unit changes the prices.
    """
    per_mwh = scenario_on(typical, horizon, files)
    try:
        per_kwh = scenario_on(typical, horizon, files, f"{typical.currency}/kWh")
    except InputError:  # The other unit has made the prices implausible.
        return False
    return np.array_equal(per_mwh.buy, per_kwh.buy) and np.array_equal(per_mwh.sell, per_kwh.sell)
