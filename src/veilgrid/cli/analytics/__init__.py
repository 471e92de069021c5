"""Commands for private analytics and the committee service."""
