"""Private analytics: aggregates, differential privacy, firm capacity and a market."""
