"""The edges of the network tree, and sums over the children and subtrees of each bus.

An edge's index is the breadth-first position of its child minus one, so the edges of one parent are
adjacent. Sums are taken in a fixed order, which makes them bit-identical to sums that are
accumulated message by message.
"""

from dataclasses import dataclass, field
from functools import cached_property

import numpy as np
from scipy import sparse

from veilgrid.grid.lindistflow import charging_injection
from veilgrid.grid.network import Floats, Integers, Tree

VARIABLES = 3
"""Coupling variables of an edge: active flow, reactive flow, squared voltage of the parent."""


@dataclass(frozen=True, kw_only=True)
class Edges:
    """Index arrays of the pairs of neighbouring sites."""

    tree: Tree

    def __len__(self) -> int:
        return len(self.tree) - 1

    @cached_property
    def child(self) -> Integers:
        """The bus at the child's end, (edge,)."""
        return self.tree.order[1:]

    @cached_property
    def parent(self) -> Integers:
        """The bus at the parent's end, (edge,)."""
        return self.tree.parent[self.child]

    @cached_property
    def depth(self) -> Integers:
        """The number of edges from the substation to the child, (edge,)."""
        return self.tree.depth[self.child]

    @cached_property
    def parent_edge(self) -> Integers:
        """The edge that feeds each bus, (bus,), or -1 for the substation."""
        edge = np.full(len(self.tree), -1, dtype=np.int64)
        edge[self.child] = np.arange(len(self))
        return edge

    @cached_property
    def parent_incidence(self) -> sparse.csr_matrix:
        """The incidence matrix (bus, edge), with a one where the bus is the edge's parent."""
        entries = (np.ones(len(self)), (self.parent, np.arange(len(self))))
        return sparse.csr_matrix(entries, shape=(len(self.tree), len(self)))

    def sum_over_children(self, values: Floats) -> Floats:
        """Sum values (edge, ...) over each bus's child edges in edge order, giving (bus, ...)."""
        flat = np.asarray(self.parent_incidence @ values.reshape(len(self), -1))
        return flat.reshape(len(self.tree), *values.shape[1:])

    @cached_property
    def charging(self) -> Floats:
        """Reactive power that line charging injects at each bus, (bus,), per-unit."""
        return charging_injection(self.tree)

    def sum_over_subtrees(self, values: Floats) -> Floats:
        """Sum values (bus, ...) over the subtree of each bus.

        A bus adds its children's sums to its own value in edge order.
        """
        total = values.copy()
        first = np.searchsorted(self.parent_position, np.arange(len(self.tree) + 1))
        for position in range(len(self.tree) - 1, -1, -1):
            bus = self.tree.order[position]
            for edge in range(first[position], first[position + 1]):
                total[bus] += total[self.child[edge]]
        return total

    @cached_property
    def parent_position(self) -> Integers:
        """The breadth-first position of each edge's parent, (edge,), non-decreasing."""
        position = np.empty(len(self.tree), dtype=np.int64)
        position[self.tree.order] = np.arange(len(self.tree))
        return np.asarray(position[self.parent])


@dataclass(frozen=True, kw_only=True)
class ConsensusState:
    """The consensus values, with one row per edge in breadth-first order of the children.

    Attributes
    ----------
    child, parent : (edge,)
        Buses at the two ends.
    average : (edge, variable, interval), per-unit
        Active flow, reactive flow, parent's squared voltage.
    multiplier : (edge, variable, interval), currency per unit of the variable
        The multiplier at the child's end. The one at the parent's end is its negative.
    price : (bus, flow=2, interval), currency per per-unit held for one interval
        Nodal prices.
    buy : (interval,)
        The tariff of the day for which this state was computed.
    """

    child: Integers = field(repr=False)
    parent: Integers = field(repr=False)
    average: Floats = field(repr=False)
    multiplier: Floats = field(repr=False)
    price: Floats = field(repr=False)
    buy: Floats = field(repr=False)
