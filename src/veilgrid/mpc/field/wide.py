"""Intrinsics for arithmetic modulo 2**127 - 1 on integers wider than numba supports.

Numbers are little-endian sequences of 64-bit words. A sum of products is kept in an accumulator of
five words and reduced only once. The private functions emit LLVM instructions.
"""

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from llvmlite import ir  # type: ignore[import-untyped]
from numba import types
from numba.core.cgutils import unpack_tuple
from numba.extending import intrinsic

ZERO_ACCUMULATOR: Final = (np.uint64(0),) * 5

_BITS: Final = 127
_ELEMENT: Final = types.UniTuple(types.uint64, 2)
_ACCUMULATOR: Final = types.UniTuple(types.uint64, len(ZERO_ACCUMULATOR))
_OPERANDS: Final = (types.uint64,) * 4


@intrinsic  # type: ignore[untyped-decorator]
def add_mod(typing_context: Any, a0: Any, a1: Any, b0: Any, b1: Any) -> Any:  # noqa: ARG001
    """Add two numbers modulo the prime; their sum must not exceed twice the prime."""

    def generate(context: Any, builder: Any, _: Any, words: Any) -> Any:
        total = _emit_add_mod(
            builder, _join_words(builder, words[:2], 128), _join_words(builder, words[2:], 128)
        )
        return context.make_tuple(builder, _ELEMENT, _split_words(builder, total))

    return _ELEMENT(*_OPERANDS), generate


@intrinsic  # type: ignore[untyped-decorator]
def multiply_mod(typing_context: Any, a0: Any, a1: Any, b0: Any, b1: Any) -> Any:  # noqa: ARG001
    """Multiply two numbers below 2**127 modulo the prime."""

    def generate(context: Any, builder: Any, _: Any, words: Any) -> Any:
        product = _emit_reduction(builder, _emit_product(builder, words), 2)
        return context.make_tuple(builder, _ELEMENT, _split_words(builder, product))

    return _ELEMENT(*_OPERANDS), generate


@intrinsic  # type: ignore[untyped-decorator]
def add_product(typing_context: Any, total: Any, a0: Any, a1: Any, b0: Any, b1: Any) -> Any:  # noqa: ARG001
    """Add the product of any two 128-bit numbers to an accumulator, without reduction."""

    def generate(context: Any, builder: Any, _: Any, arguments: Any) -> Any:
        before = _join_words(builder, unpack_tuple(builder, arguments[0]), 320)
        after = builder.add(
            before, builder.zext(_emit_product(builder, arguments[1:]), before.type)
        )
        return context.make_tuple(builder, _ACCUMULATOR, _split_words(builder, after))

    return _ACCUMULATOR(_ACCUMULATOR, *_OPERANDS), generate


@intrinsic  # type: ignore[untyped-decorator]
def reduce_accumulator(typing_context: Any, total: Any) -> Any:  # noqa: ARG001
    """Reduce an accumulator to a field element."""

    def generate(context: Any, builder: Any, _: Any, arguments: Any) -> Any:
        total_bits = _join_words(builder, unpack_tuple(builder, arguments[0]), 320)
        return context.make_tuple(
            builder, _ELEMENT, _split_words(builder, _emit_reduction(builder, total_bits, 3))
        )

    return _ELEMENT(_ACCUMULATOR), generate


def _join_words(builder: Any, words: Sequence[Any], bits: int) -> Any:
    wide = ir.IntType(bits)
    number = wide(0)
    for position, word in enumerate(words):
        number = builder.or_(number, builder.shl(builder.zext(word, wide), wide(64 * position)))
    return number


def _split_words(builder: Any, number: Any) -> list[Any]:
    shifted = (builder.lshr(number, number.type(at)) for at in range(0, number.type.width, 64))
    return [builder.trunc(part, ir.IntType(64)) for part in shifted]


def _emit_product(builder: Any, words: Sequence[Any]) -> Any:
    return builder.mul(_join_words(builder, words[:2], 256), _join_words(builder, words[2:], 256))


def _digit(builder: Any, number: Any, position: int) -> Any:
    """Return one digit of a number in base 2**127, which is congruent to 1 modulo the prime."""
    shifted = builder.trunc(builder.lshr(number, number.type(_BITS * position)), ir.IntType(128))
    return builder.and_(shifted, shifted.type(2**_BITS - 1))


def _emit_add_mod(builder: Any, a: Any, b: Any) -> Any:
    total = builder.add(a, b)
    return builder.add(_digit(builder, total, 0), _digit(builder, total, 1))


def _emit_reduction(builder: Any, number: Any, digit_count: int) -> Any:
    """Reduce a number modulo the Mersenne prime by adding its digits in base 2**127."""
    total = _digit(builder, number, 0)
    for position in range(1, digit_count):
        total = _emit_add_mod(builder, total, _digit(builder, number, position))
    return total
