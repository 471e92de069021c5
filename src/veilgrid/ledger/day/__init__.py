"""The replicated application that records a planned day."""
