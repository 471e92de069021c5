"""Schemes for comparison: the consensus ADMM of [Sun 2024], and ledgers with plaintext data."""
