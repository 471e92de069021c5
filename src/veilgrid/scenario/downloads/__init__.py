"""Read market prices, meter exports and PV forecasts as their providers write them."""
