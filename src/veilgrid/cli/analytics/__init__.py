"""Commands that compute statistics and markets under MPC, once or as a long-running service."""
