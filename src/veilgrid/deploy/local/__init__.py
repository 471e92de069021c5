"""One day run by processes on a single host."""
