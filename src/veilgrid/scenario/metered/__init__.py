"""Scenarios from meter readings: exports as measured tables, and a community from its meters."""
