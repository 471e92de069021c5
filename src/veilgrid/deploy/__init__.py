"""Deployments: the files, keys and processes with which several organisations plan together."""
