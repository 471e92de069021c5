"""Parties and a coordinator over many rounds of computation."""
