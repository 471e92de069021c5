"""Scenarios from meter readings: faults and feed-in, and a community from its meters."""
