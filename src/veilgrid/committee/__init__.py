"""State machines of the committee service, which computes private queries in every interval."""
