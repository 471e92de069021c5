"""Bill metered energy in a community, in plaintext or under multi-party computation (MPC)."""
