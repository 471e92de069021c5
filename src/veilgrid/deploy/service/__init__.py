"""Services that run alongside day-ahead planning: forecasts, real-time control and billing."""
