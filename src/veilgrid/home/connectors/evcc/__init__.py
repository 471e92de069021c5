"""The connector for evcc: its site state, battery modes, charging plans and forecasts."""

from veilgrid.home.connectors.evcc.api import EvccClient, EvccState
from veilgrid.home.connectors.evcc.session import RENEWAL_S, EvccSession

__all__ = ["RENEWAL_S", "EvccClient", "EvccSession", "EvccState"]
