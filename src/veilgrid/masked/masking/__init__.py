"""The masking transformation and its solver."""
