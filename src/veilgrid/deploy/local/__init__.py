"""Run one day with a process per role on a single host."""
