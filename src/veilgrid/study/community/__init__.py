"""The process machines of a whole community in the seeded simulator [runtime 8.6]."""
