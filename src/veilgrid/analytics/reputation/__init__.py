"""Reputation weights of data sources."""
