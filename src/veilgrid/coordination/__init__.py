"""Distributed day-ahead dispatch by ADMM."""
