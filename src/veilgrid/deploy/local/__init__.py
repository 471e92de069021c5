"""Plan one day with each participant in its own process on a single host."""
