"""Readers of the tables from which a bill is made: tariff, members and meters."""
