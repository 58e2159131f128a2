"""Bit strings on the host, written and read with a few vectorized numpy calls.

Bits fill each byte starting from the least significant bit.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import np

if TYPE_CHECKING:
    IntArray = np.ndarray[Any, np.dtype[Any]]

MAX_BITS: Final = 48
"""The maximum width of a field [bit]."""

CHUNK_SIZE: Final = 2**13
"""The number of values coded at a time, chosen so that intermediate arrays stay in the CPU cache."""


def chunks(values: IntArray) -> Iterator[IntArray]:
    """Yield a vector in chunks of `CHUNK_SIZE` elements."""
    for start in range(0, len(values), CHUNK_SIZE):
        yield values[start : start + CHUNK_SIZE]


class BitWriter:
    """A buffer to which bits are appended in bulk.

    Attributes:
        num_bits: the number of bits written.
    """

    def __init__(self) -> None:
        self.num_bits = 0
        self._pieces: list[tuple[int, IntArray]] = []

    def write_bits(self, bits: Any) -> None:
        """Append one bit for each element of a vector of booleans."""
        offset = self.num_bits % 8
        padded = np.concatenate([np.zeros(offset, bool), np.asarray(bits, bool)])
        self._append(np.packbits(padded, bitorder="little"), len(padded) - offset)

    def write_unary(self, counts: Any) -> None:
        """Append each count n in unary: n zeros followed by a one."""
        ends = np.cumsum(np.asarray(counts, np.int64) + 1)
        bits = np.zeros(int(ends[-1]) if len(ends) else 0, bool)
        bits[ends - 1] = True
        self.write_bits(bits)

    def write_fields(self, values: Any, widths: Any) -> None:
        """Append the lowest bits of each value.

        Args:
            values: non-negative integers below 2**width.
            widths: the field widths in bits, at most `MAX_BITS`; a scalar, or one per value.
        """
        values = np.asarray(values)
        widths = np.broadcast_to(np.asarray(widths), values.shape)
        for value_chunk, width_chunk in zip(chunks(values), chunks(widths), strict=True):
            self._write_fields(value_chunk.astype(np.uint64), width_chunk.astype(np.int64))

    def _write_fields(self, values: IntArray, widths: IntArray) -> None:
        ends = np.cumsum(widths)
        total = int(ends[-1]) if len(ends) else 0
        offset = self.num_bits % 8
        starts = ends - widths + offset
        words = np.zeros((offset + total) // 64 + 2, np.uint64)
        _deposit_fields(words, starts, values, widths)
        self._append(words.astype("<u8", copy=False).view(np.uint8)[: -(-(offset + total) // 8)], total)

    def write_all(self, other: BitWriter) -> None:
        """Append the contents of another writer."""
        offset = self.num_bits % 8
        data = np.append(other.finish(), np.uint8(0))
        shifted = data << np.uint8(offset)
        if offset:
            shifted[1:] |= data[:-1] >> np.uint8(8 - offset)
        self._append(shifted[: -(-(offset + other.num_bits) // 8)], other.num_bits)

    def finish(self) -> IntArray:
        """Return the bytes, with the last one padded with zeros."""
        data = np.zeros(-(-self.num_bits // 8), np.uint8)
        for start, piece in self._pieces:
            data[start : start + len(piece)] |= piece
        return data

    def _append(self, piece: IntArray, num_bits: int) -> None:
        self._pieces.append((self.num_bits // 8, piece))
        self.num_bits += num_bits


def _deposit_fields(words: IntArray, starts: IntArray, values: IntArray, widths: IntArray) -> None:
    """Write fields into 64-bit words at the bit offsets `starts`, which ascend; fields do not overlap."""
    has_bits = widths > 0
    if not has_bits.all():
        starts, values, widths = starts[has_bits], values[has_bits], widths[has_bits]
    if not len(starts):
        return
    word_indices, shifts = starts >> 6, (starts & 63).astype(np.uint64)
    firsts = np.append(0, 1 + np.flatnonzero(word_indices[1:] != word_indices[:-1]))
    words[word_indices[firsts]] |= np.bitwise_or.reduceat(values << shifts, firsts)
    lasts = np.append(firsts[1:], len(word_indices)) - 1  # only a word's last field can spill into the next word
    spilling = lasts[(starts[lasts] & 63) + widths[lasts] > 64]
    words[word_indices[spilling] + 1] |= values[spilling] >> (np.uint64(64) - shifts[spilling])


class BitReader:
    """A reader for the output of a `BitWriter`, in the order of writing. Every read checks that enough bits remain."""

    def __init__(self, data: IntArray, name: str) -> None:
        if getattr(data, "dtype", None) != np.uint8 or data.ndim != 1:
            raise CodecError(f"{name}: expected a vector of bytes; got {data!r:.60}")
        self._data, self._name, self._position = data, name, 0

    def read_bits(self, count: int) -> IntArray:
        """Read `count` bits as booleans.

        Raises:
            CodecError: fewer than `count` bits remain.
        """
        start = self._advance(count)
        first = start // 8
        bits = np.unpackbits(self._data[first : -(-self._position // 8)], bitorder="little")
        return bits[start - 8 * first : self._position - 8 * first].view(bool)

    def read_unary(self, count: int) -> IntArray:
        """Read `count` unary numbers, each the number of zeros before a one.

        Raises:
            CodecError: fewer than `count` ones remain.
        """
        first = self._position // 8
        bits = np.unpackbits(self._data[first:], bitorder="little")[self._position - 8 * first :]
        ones = np.flatnonzero(bits)[:count]
        if len(ones) < count:
            raise CodecError(f"{self._name}: truncated or damaged: expected {count} numbers in unary; got {len(ones)}")
        self._advance(int(ones[-1]) + 1 if count else 0)
        return np.diff(ones, prepend=-1) - 1

    def read_fields(self, widths: Any, count: int | None = None) -> IntArray:
        """Return one integer for each width.

        Args:
            widths: the field widths in bits, at most `MAX_BITS`; one per field, or a scalar for all `count` fields.
            count: the number of fields, if `widths` is a scalar.

        Raises:
            CodecError: too few bits remain.
        """
        widths = np.asarray(widths)
        widths = widths if count is None else np.broadcast_to(widths, (count,))
        values = np.empty(len(widths), np.uint64)
        for value_chunk, width_chunk in zip(chunks(values), chunks(widths), strict=True):
            value_chunk[:] = self._read_fields(width_chunk.astype(np.int64))
        return values

    def _read_fields(self, widths: IntArray) -> IntArray:
        ends = np.cumsum(widths)
        start = self._advance(int(ends[-1]) if len(ends) else 0)
        first = start // 8
        data = self._data[first : -(-self._position // 8)]
        words = np.zeros(len(data) // 8 + 2, "<u8")
        words.view(np.uint8)[: len(data)] = data
        starts = ends - widths + (start - 8 * first)
        word_indices, shifts = starts >> 6, (starts & 63).astype(np.uint64)
        low = words[word_indices] >> shifts
        # Shift in two steps, because a shift by 64 bits is undefined.
        high = (words[word_indices + 1] << (np.uint64(63) - shifts)) << np.uint64(1)
        values: IntArray = (low | high) & ((np.uint64(1) << widths.astype(np.uint64)) - np.uint64(1))
        return values

    def finish(self) -> None:
        """Check that only the zero padding of the last byte remains.

        Raises:
            CodecError: other bits remain.
        """
        left = 8 * len(self._data) - self._position
        if left >= 8 or (left and self._data[-1] >> (8 - left)):
            raise CodecError(f"{self._name}: damaged: {left} bits are left over after the last number")

    def damage_error(self, reason: str) -> CodecError:
        """Return an error that reports the data as damaged for the given reason."""
        return CodecError(f"{self._name}: damaged: {reason}")

    def _advance(self, count: int) -> int:
        """Advance by `count` bits and return the previous position."""
        left = 8 * len(self._data) - self._position
        if count > left:
            raise CodecError(f"{self._name}: truncated or damaged: expected {count} more bits; got {left}")
        self._position += count
        return self._position - count
