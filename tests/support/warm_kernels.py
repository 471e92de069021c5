"""Compile the numerical kernels into numba's cache, which `make test` does before the tests.

    python -m tests.support.warm_kernels

Otherwise all processes of a test that first needs a kernel would compile it at the same time.
"""

from datetime import date

import veilgrid
from veilgrid.analytics.market.warm_up import warm_up_rounds
from veilgrid.kernels import force_compilation
from veilgrid.plan.pipeline import plan_day
from veilgrid.scenario.folders import open_scenario

DAY = date(2016, 4, 18)


def main() -> None:
    warm_up_rounds()
    with force_compilation():
        plan_day(open_scenario("six-bus").day(), "exchange")
        veilgrid.backtest("street", DAY, DAY)


if __name__ == "__main__":
    main()
