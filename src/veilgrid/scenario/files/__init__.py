"""One reader for each file of a scenario folder."""
