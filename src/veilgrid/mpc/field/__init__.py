"""Finite fields and their compiled kernels."""
