"""Sums along a feeder on shares are those of its matrices in whole numbers."""

import numpy as np

from veilgrid.coordination.public.public_parameters import factors
from veilgrid.grid.lindistflow import Limits
from veilgrid.mpc.field.fields import Words, decode, encode_words
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed.iteration.tree_sums import lossless_drops, path_sums, subtree_sums

TREE = Limits.of(open_scenario().network).tree
BEHIND = TREE.subtree.toarray().astype(np.int64).astype(object)
"""(branch, bus): one where the bus lies behind the branch that feeds another, or is that one."""


def words(values: np.ndarray) -> Words:
    return encode_words(values.astype(np.int64)).reshape(*values.shape, 2)


def numbers(found: Words) -> list[list[int]]:
    return np.array(decode(found.reshape(-1, 2)), object).reshape(found.shape[:2]).tolist()


def drawn(seed: int) -> np.ndarray:
    return np.random.default_rng(seed).integers(-(2**40), 2**40, (len(TREE), 3)).astype(object)


def test_a_branch_carries_all_that_is_drawn_behind_it() -> None:
    demands = drawn(1)
    expected = BEHIND @ demands
    expected[TREE.root] = demands.sum(axis=0)
    given = words(demands)
    assert numbers(subtree_sums(TREE, given)) == expected.tolist()
    assert numbers(given) == demands.tolist()


def test_drops_add_up_along_the_path_from_the_substation() -> None:
    active, reactive = drawn(2), drawn(3)
    paths = BEHIND.T.copy()
    paths[:, TREE.root] = 0
    assert numbers(path_sums(TREE, words(active))) == (paths @ active).tolist()
    r, x = (
        factors(2.0 * own).astype(object)[:, np.newaxis]
        for own in (TREE.resistance_pu, TREE.reactance_pu)
    )
    found = lossless_drops(TREE, words(active), words(reactive))
    assert numbers(found) == (paths @ (r * active + x * reactive)).tolist()
