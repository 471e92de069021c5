"""Bill metered energy in a community: allocation and statements, in plaintext or under MPC."""
