"""Encodings of the indices of a sparse vector, computed on the host: raw, as a bitmap, or as gaps."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Literal

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import np
from psgdsim.codecs.bits import BitReader, BitWriter
from psgdsim.codecs.entropy import read_rice, rice_num_bits, rice_parameter, write_rice

if TYPE_CHECKING:
    from psgdsim.codecs.bits import IntArray

IndexCoding = Literal["raw", "bitmap", "rice", "delta", "auto"]

_WIRE_CODINGS: Final[tuple[IndexCoding, ...]] = ("raw", "bitmap", "rice", "delta")
"""A coding's position in this tuple is its identifier on the wire."""

_FIELD_NAME: Final = "indices"
_DIGIT_BITS: Final = 7
_MAX_DIGITS: Final = 5


def pack_indices(indices: IntArray, size: int, coding: IndexCoding) -> IntArray:
    """Encode the indices of a sparse vector.

    The first byte identifies the coding. For k indices into D values, the rest is

    - `raw`: 32k bits;
    - `bitmap`: D bits;
    - `rice`: for each gap g of at least 1, ((g - 1) >> b) + 1 + b bits with b = round(lg(0.69 D / k));
    - `delta`: for each gap, g - 1 in base 128, one byte per digit, least significant first;
    - `auto`: the shortest of the codings above for the given indices;

    padded with zero bits to whole bytes.

    Args:
        indices: `(k,)`, strictly ascending, from 0 to `size` - 1.
        size: the length of the dense vector, D.
        coding: the coding to use.

    Returns:
        A vector of uint8.
    """
    indices = np.asarray(indices, np.int64)
    gaps = np.diff(indices, prepend=-1)
    if coding == "auto":
        coding = min(_WIRE_CODINGS, key=_coding_lengths(gaps, size).__getitem__)
    coding_id = np.asarray([_WIRE_CODINGS.index(coding)], np.uint8)
    return np.concatenate([coding_id, _encode(indices, gaps, size, coding)])


def _coding_lengths(gaps: IntArray, size: int) -> dict[str, int]:
    """Return the length of each coding [byte]."""
    count = len(gaps)
    rice_bits = rice_num_bits(gaps, rice_parameter(count / size)) if count else 0
    num_digits = sum(int(np.count_nonzero(gaps - 1 >= 1 << _DIGIT_BITS * digit)) for digit in range(1, _MAX_DIGITS))
    return {"raw": 4 * count, "bitmap": -(-size // 8), "rice": -(-rice_bits // 8), "delta": count + num_digits}


def _encode(indices: IntArray, gaps: IntArray, size: int, coding: str) -> IntArray:
    if coding == "raw":
        return indices.astype("<i4").view(np.uint8)
    if coding == "bitmap":
        bits = np.zeros(size, bool)
        bits[indices] = True
        return np.packbits(bits, bitorder="little")
    if coding == "delta":
        return _to_varints(gaps - 1)
    writer = BitWriter()
    if len(gaps):
        write_rice(writer, gaps, rice_parameter(len(gaps) / size))
    return writer.finish()


def _to_varints(numbers: IntArray) -> IntArray:
    """Encode numbers in base 128, least significant digit first; all digits but the last have the top bit set."""
    shifts = _DIGIT_BITS * np.arange(_MAX_DIGITS)
    left = numbers[:, None] >> shifts
    is_last = left < 1 << _DIGIT_BITS
    digits = ((left & 127) | np.where(is_last, 0, 128)).astype(np.uint8)
    is_written = np.concatenate([np.ones((len(numbers), 1), bool), ~is_last[:, :-1]], axis=1)
    written: IntArray = digits[is_written]
    return written


def _from_varints(data: IntArray, count: int) -> IntArray:
    ends = np.flatnonzero(data < 128) + 1
    if len(ends) != count or (count and ends[-1] != len(data)) or (not count and len(data)):
        raise CodecError(f"{_FIELD_NAME}: truncated or damaged: expected {count} numbers of bytes; got {len(ends)}")
    starts = np.concatenate([[0], ends[:-1]]).astype(np.int64)[:count]
    if count and (ends - starts).max() > _MAX_DIGITS:
        raise CodecError(f"{_FIELD_NAME}: damaged: expected numbers of at most {_MAX_DIGITS} bytes")
    places = np.arange(len(data)) - np.repeat(starts, ends - starts)
    digits = (data & 127).astype(np.int64) << _DIGIT_BITS * places
    return np.add.reduceat(digits, starts) if count else digits


def unpack_indices(data: Any, count: int, size: int, coding: IndexCoding) -> IntArray:
    """Decode the output of `pack_indices`.

    Args:
        data: the encoded indices.
        count: the number of indices, k.
        size: the length of the dense vector, D.
        coding: the coding passed to `pack_indices`; `auto` accepts any coding.

    Returns:
        `(k,)` int32, strictly ascending, from 0 to `size` - 1.

    Raises:
        CodecError: the data is truncated or damaged, or does not hold `count` indices.
    """
    if getattr(data, "dtype", None) != np.uint8 or data.ndim != 1 or not len(data):
        raise CodecError(f"{_FIELD_NAME}: expected a vector of bytes that begins with the coding; got {data!r:.80}")
    valid = _WIRE_CODINGS if coding == "auto" else (coding,)
    coding_id = int(data[0])
    if coding_id >= len(_WIRE_CODINGS) or _WIRE_CODINGS[coding_id] not in valid:
        codes = ", ".join(f"{_WIRE_CODINGS.index(name)} ({name})" for name in valid)
        raise CodecError(f"{_FIELD_NAME}: damaged: expected the coding {codes}; got {coding_id}")
    indices = _decode(data[1:], count, size, _WIRE_CODINGS[coding_id])
    is_valid = len(indices) == count and (not count or (indices[0] >= 0 and indices[-1] < size))
    if not is_valid or not (np.diff(indices) > 0).all():
        raise CodecError(f"{_FIELD_NAME}: damaged: expected {count} ascending numbers of 0 to {size - 1}")
    return indices.astype(np.int32)


def _decode(data: IntArray, count: int, size: int, coding: str) -> IntArray:
    if coding in {"raw", "bitmap"}:
        expected = 4 * count if coding == "raw" else -(-size // 8)
        if len(data) != expected:
            raise CodecError(f"{_FIELD_NAME}: truncated or damaged: expected {expected} bytes; got {len(data)}")
        if coding == "raw":
            return np.frombuffer(data.tobytes(), "<i4").astype(np.int64)  # so that differences cannot overflow
        return np.flatnonzero(np.unpackbits(data, bitorder="little"))
    if coding == "delta":
        ends: IntArray = np.cumsum(_from_varints(data, count) + 1)
        return ends - 1
    reader = BitReader(data, _FIELD_NAME)
    gaps = read_rice(reader, count, rice_parameter(count / size)) if count else np.zeros(0, np.int64)
    reader.finish()
    return np.cumsum(gaps) - 1
