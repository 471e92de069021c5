"""Supervision of state machines that run as processes on one host."""
