"""Consensus ADMM between neighbouring sites."""
