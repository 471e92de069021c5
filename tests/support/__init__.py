"""Fixtures, oracles, adversaries and sweeps that several test modules share."""
