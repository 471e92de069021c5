"""Decide what the columns of a table mean: by declarations first, then by values, then by words.

A table is either one meter's export (:mod:`home`) or a table of members (:mod:`members`);
:mod:`kind` tells them apart, and :mod:`values` has the tests on numbers that all three use.
:mod:`interpreter` applies them to the columns of a table, and to the groups of :mod:`rows`.
"""
