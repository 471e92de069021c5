"""Bill metered energy in a community: sharing keys, statements, and the same under MPC."""
