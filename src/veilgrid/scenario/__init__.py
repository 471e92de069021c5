"""Reading, checking and writing scenario folders."""

BUNDLED_DAY = "simbench-rural-2016-01-18"
"""Name of the bundled scenario that commands take when none is given."""
