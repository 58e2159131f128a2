"""Variable-length codes for positive integers, computed on the host: Elias omega and Rice.

The codes are interleaved: the first bits of all numbers come first, then the next bits of the numbers that have more,
and so on. All numbers can therefore be written and read with a few vectorized numpy calls, and the total length is
exactly that of the concatenated codes. Numbers range from 1 to 2**48 - 1.

Source: Elias, "Universal codeword sets and representations of the integers", IEEE Trans. Inf. Theory 21(2), 1975;
Rice and Plaunt, "Adaptive variable-length coding", IEEE Trans. Commun. 19(6), 1971.
"""

from __future__ import annotations

import math
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.lazy import np
from psgdsim.codecs.bits import MAX_BITS, BitReader, BitWriter, chunks

if TYPE_CHECKING:
    from psgdsim.codecs.bits import IntArray


TABLE_SIZE: Final = 2**12
"""The codes of numbers below this limit come from a lookup table."""


def bit_lengths(values: Any) -> IntArray:
    """Return the bit length of each integer, for integers from 0 to 2**48 - 1.

    Example:
        >>> bit_lengths([0, 1, 2, 255, 256]).tolist()
        [0, 1, 2, 8, 9]
    """
    return np.frexp(np.asarray(values, np.float64))[1].astype(np.int64)


def _check_range(numbers: Any) -> IntArray:
    values: IntArray = np.asarray(numbers, np.int64)
    if values.size and (values.min() < 1 or values.max() >> MAX_BITS):
        raise ValueError(f"expected integers of 1 to 2**{MAX_BITS} - 1; got {values.min()} to {values.max()}")
    return values


def _read_tails(reader: BitReader, widths: IntArray) -> IntArray:
    """Read integers whose leading one is implicit; `widths` gives the number of remaining digits."""
    if len(widths) and widths.max() >= MAX_BITS:
        raise reader.damage_error(f"expected numbers of at most {MAX_BITS} digits; got {widths.max() + 1}")
    tails: IntArray = (1 << widths) + reader.read_fields(widths).astype(np.int64)
    return tails


def write_omega(writer: BitWriter, values: Any) -> None:
    """Write positive integers in Elias omega code.

    A code consists of groups of binary digits and a final zero. Each group begins with a one, and the group's value is
    the number of digits that follow the leading one of the next group.
    """
    planes: list[tuple[BitWriter, BitWriter]] = []
    for chunk in chunks(np.asarray(values)):
        _write_planes(planes, _check_range(chunk))
    for marks, digits in planes:
        writer.write_all(marks)
        writer.write_all(digits)


def _write_planes(planes: list[tuple[BitWriter, BitWriter]], values: IntArray) -> None:
    """Write each number's n-th group to the n-th plane: a presence bit, and the digits after the leading one."""
    if values.max() < TABLE_SIZE:
        active, groups = values, _omega_table()
    else:
        active, groups = np.arange(len(values)), _omega_groups(values)
    planes.extend((BitWriter(), BitWriter()) for _ in range(len(groups.digits) + 1 - len(planes)))
    for written, (marks, digits) in enumerate(planes):
        has_more = groups.counts[active] > written
        marks.write_bits(has_more)
        active = active[np.flatnonzero(has_more)]
        if not len(active):
            return
        if written == 0:  # the first group always has two digits
            digits.write_bits(groups.digits[0][active])
        else:
            digits.write_fields(groups.digits[written][active], groups.widths[written][active])


class _OmegaGroups(NamedTuple):
    """The digit groups of the omega codes of a vector of numbers.

    Attributes:
        counts: the number of groups of each number.
        digits: the n-th group of each number without its leading one; 0 if there is no such group.
        widths: the bit width of each entry of `digits`.
    """

    counts: IntArray
    digits: IntArray
    widths: IntArray


def _omega_groups(values: IntArray) -> _OmegaGroups:
    levels = [values]
    while (levels[-1] > 1).any():
        levels.append(np.where(levels[-1] > 1, bit_lengths(levels[-1]) - 1, 1))
    stacked = np.stack(levels)
    counts = np.sum(stacked > 1, axis=0)
    places = counts - 1 - np.arange(len(levels) - 1)[:, None]
    groups = np.where(places >= 0, np.take_along_axis(stacked, np.maximum(places, 0), axis=0), 1)
    widths = bit_lengths(groups) - 1
    return _OmegaGroups(counts, groups - (1 << widths), widths)


@cache
def _omega_table() -> _OmegaGroups:
    """Return the groups of all numbers below `TABLE_SIZE`; the entry for 0 is meaningless."""
    groups = _omega_groups(np.maximum(1, np.arange(TABLE_SIZE)))
    return _OmegaGroups(*(array.astype(np.uint16) for array in groups))


def read_omega(reader: BitReader, count: int) -> IntArray:
    """Read `count` integers in Elias omega code.

    Raises:
        CodecError: the data is truncated or damaged.
    """
    values = np.ones(count, np.int64)
    active = np.flatnonzero(reader.read_bits(count))
    groups = 2 + reader.read_bits(len(active))
    while len(active):
        values[active] = groups
        more = np.flatnonzero(reader.read_bits(len(active)))
        active = active[more]
        groups = _read_tails(reader, groups[more])
    return values


def rice_parameter(density: float) -> int:
    """Return the optimal Rice parameter for the gaps if a fraction f is selected: round(lg(0.69 / f)) low bits.

    Example:
        >>> rice_parameter(0.01), rice_parameter(0.001), rice_parameter(0.9)
        (6, 9, 0)
    """
    return max(0, round(math.log2(0.69 / density)))


def rice_num_bits(values: Any, low_bits: int) -> int:
    """Return the total length of the Rice codes of positive integers [bit]; n takes ((n - 1) >> b) + 1 + b bits."""
    values = np.asarray(values, np.int64)
    return int(np.sum((values - 1) >> low_bits)) + len(values) * (1 + low_bits)


def write_rice(writer: BitWriter, values: Any, low_bits: int) -> None:
    """Write positive integers n in Rice code: (n - 1) >> b in unary, then the b lowest bits of n - 1."""
    values = _check_range(values) - 1
    writer.write_unary(values >> low_bits)
    writer.write_fields(values & ((1 << low_bits) - 1), low_bits)


def read_rice(reader: BitReader, count: int, low_bits: int) -> IntArray:
    """Read `count` integers in Rice code (see `read_omega`)."""
    high = reader.read_unary(count)
    values: IntArray = (high << low_bits) + reader.read_fields(low_bits, count).astype(np.int64) + 1
    return values
