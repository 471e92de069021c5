"""Reading, checking and writing scenario folders."""
