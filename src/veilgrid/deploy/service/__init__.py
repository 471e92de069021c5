"""The continuous services beside day-ahead planning: forecasts, live control and billing."""
