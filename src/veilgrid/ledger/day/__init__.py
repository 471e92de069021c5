"""The replicated application that records how one day is planned and settled."""
