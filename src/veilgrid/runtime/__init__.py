"""Run state machines in memory, in a seeded simulator, or as processes."""
