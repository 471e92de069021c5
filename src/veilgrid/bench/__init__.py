"""Benchmarks. Only the `bench` command imports this package."""
