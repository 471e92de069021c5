"""Schemes for comparison: the masked consensus ADMM of [Sun 2024], and plaintext ledgers."""
