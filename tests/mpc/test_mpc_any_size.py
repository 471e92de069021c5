"""Signs of numbers of any size: few gates for honest ones, and no size passes for a small one."""

from functools import partial
from typing import Any

import pytest

from tests.support.mpc_committee import Bending, names_of, on_shares, parties_of, run
from veilgrid.mpc import Aborted, Engine, Program, Shares, Steps, boolean
from veilgrid.mpc._membership import are_among
from veilgrid.mpc.boolean import lost_max, signs_of_parts
from veilgrid.mpc.field.fields import PRIME, PRIME_FIELD, Words
from veilgrid.mpc.inputs.range_proofs import not_negative
from veilgrid.mpc.prss import Stream

BOUND = 2**20 - 1
computed = partial(on_shares, bound=BOUND)


@pytest.fixture(autouse=True)
def short_way_for_any_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(boolean, "SUMMANDS_MIN", 0)


def signs_and_gates(mpc: Engine, x: Shares) -> Steps[tuple[list[bool], int]]:
    return (yield from not_negative(mpc, x, BOUND)), mpc.gate_count


@pytest.mark.parametrize("n", range(3, 8))
def test_honest_elements_never_take_the_long_way(n: int) -> None:
    """Else that it is taken would tell something of them. One large element takes all there."""
    values = [BOUND, -BOUND, 0, -1] * 256
    fine, few = computed(signs_and_gates, values, n)
    assert fine == [value >= 0 for value in values]
    for large in (2**100, -(2**100)):
        fine, many = computed(signs_and_gates, [*values[1:], large], n)
        assert fine == [value >= 0 for value in [*values[1:], large]]
        assert few < many / 5


@pytest.mark.parametrize(("n", "carry_max"), [(3, 3), (4, 4), (5, 10), (7, 35)])
def test_signs_are_right_at_the_sizes_that_masks_may_or_may_not_hide(
    n: int, carry_max: int
) -> None:
    """Each goes alone: beside a larger one it would be compared on all places anyway."""
    step = 2 * (BOUND + 1)
    near = [step * k // 2 + 1 for k in (1, 2, carry_max, carry_max + 1, 2 * carry_max)]
    wrapping = [step << k for k in range(carry_max.bit_length() + 2)]
    for seed, size in enumerate([*near, *wrapping] * (8 if n < 5 else 1)):
        for value in (size, -size - 1):
            assert computed(signs_and_gates, [value], n, seed)[0] == [value >= 0]


@pytest.mark.parametrize("large", [0, 2**90])
def test_each_part_has_its_own_bound_and_dropped_bits(large: int) -> None:
    narrow, wide = [5, -5, BOUND, -BOUND, 0, -1], [2**60, -(2**60), 2**34, -(2**34), large + 2**34]

    def both(mpc: Engine, x: Shares) -> Steps[list[list[int]]]:
        assert lost_max(mpc, 32) < 2**34
        parts = [(x[: len(narrow)], 0), (x[len(narrow) :].claim(2**60), 32)]
        return (yield from mpc.open_signs(*(yield from signs_of_parts(mpc, parts))))

    expected = [[int(value < 0) for value in part] for part in (narrow, wide)]
    assert computed(both, narrow + wide) == expected


@pytest.mark.parametrize("most", [2, 3, 4, 10, 15, 35])
def test_only_the_numbers_from_zero_to_the_most_are_among_them(most: int) -> None:
    def among(mpc: Engine, x: Shares) -> Steps[bool]:
        return (yield from are_among(mpc, x.data, most))

    roots = list(range(most + 1))
    assert computed(among, roots)
    # Where the degree is odd, the polynomial's values at the last two cancel in a plain sum.
    for others in ([-1], [most + 1], [2**100], [(PRIME + 1) // 2], [-1, most + 1]):
        assert not computed(among, roots + others)


def read_off_the_verdict(secret: int, *, is_blinded: bool) -> list[int]:
    """Return the numbers below 100 that would open what a secret one opens, given the coin."""

    def watched(mpc: Engine, x: Shares) -> Steps[list[int]]:
        seen: list[int] = []
        usual = mpc.reveal

        def reveal(data: Words) -> Steps[Words]:
            opened = yield from usual(data)
            seen.extend(PRIME_FIELD.numbers(opened))
            return opened

        def product(field: Any, a: Words, b: Words, width: int) -> Steps[Words]:
            is_left_out = len(a) == 1 and not is_blinded
            return a if is_left_out else (yield from Engine.product(mpc, field, a, b, width))

        mpc.reveal, mpc.product = reveal, product  # type: ignore[method-assign]
        assert not (yield from are_among(mpc, x.data, 3))
        return seen

    coin, *_, verdict = computed(watched, [secret, 0])
    words = Stream(coin.to_bytes(16, "little"), b"among").words(2)
    (weight,) = PRIME_FIELD.numbers(PRIME_FIELD.from_words(words))
    return [x for x in range(100) if weight * x * (x - 1) * (x - 2) * (x - 3) % PRIME == verdict]


def test_a_verdict_against_an_element_does_not_tell_it() -> None:
    """A site can make a sum large that others' demands are part of."""
    assert read_off_the_verdict(77, is_blinded=True) == []
    assert read_off_the_verdict(77, is_blinded=False) == [77]


def short_way(mpc: Engine) -> Steps[list[bool]]:
    return (yield from not_negative(mpc, mpc.constant([7, -7]), BOUND))


def long_way(mpc: Engine) -> Steps[list[bool]]:
    return (yield from not_negative(mpc, mpc.constant([2**100, -(2**100)]), BOUND))


def verdicts(mpc: Engine) -> Steps[list[bool]]:
    """No other check follows the last one."""
    first = yield from are_among(mpc, mpc.constant([1, 2]).data, 3)
    return [first, (yield from are_among(mpc, mpc.constant([1, 4]).data, 3))]


@pytest.mark.parametrize("program", [short_way, long_way, verdicts])
def test_who_bends_any_round_is_named(program: Program) -> None:
    liar, *honest = names_of(3)
    plain = run(dict(parties_of(3, 1, program)))[liar]
    assert plain.result == [True, False]
    for number in range(2, plain.round_count):  # The first two agree on keys.
        parties = parties_of(3, 1, program)
        outcomes = run({**parties, liar: Bending(parties[liar], number)})
        for name in honest:
            assert isinstance(outcomes[name], Aborted), number
            assert outcomes[name].culprits == [liar], number
