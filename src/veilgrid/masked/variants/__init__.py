"""Variants that exist for comparison with the published scheme."""
