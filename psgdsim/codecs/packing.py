"""Bit packing in jax: code i of width b occupies bits b i to b i + b - 1, least significant first.

When compiled, packing and unpacking each process about 10^9 bytes of float32 values per second and core. The module
`bits` does the same on the host, for codes of different widths.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import partial, reduce
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.bits import BitReader, BitWriter

if TYPE_CHECKING:
    from psgdsim.codecs.bits import IntArray

MAX_CODE_BITS: Final = 16
"""The maximum width of a code [bit]."""

TRITS_PER_BYTE: Final = 5
"""The number of base-3 digits per byte: 3**5 = 243."""


def packed_nbytes(size: int, bits: int) -> int:
    """Return the number of bytes needed for `size` codes, ceil(size bits / 8).

    Example:
        >>> packed_nbytes(3, 3)
        2
    """
    return -(-size * bits // 8)


def code_type(bits: int) -> Any:
    """Return the smallest unsigned integer type that holds codes of `bits` bits."""
    return jnp.uint8 if bits <= 8 else jnp.uint16


@partial(lazy_jit, static=("bits",))
def pack_codes(codes: jax.Array, bits: int) -> jax.Array:
    """Pack a vector of unsigned integers below 2**bits into a vector of bytes, for 1 to 16 bits.

    Returns:
        A uint8 vector of length `packed_nbytes`, with the last byte padded with zeros.
    """
    num_codes, num_bytes = _group_size(bits)

    def pack(grouped: jax.Array) -> jax.Array:
        if num_bytes == 1:
            shifts = bits * jnp.arange(num_codes, dtype=jnp.uint8)
            return jnp.sum(grouped << shifts, axis=1, dtype=jnp.uint8)
        columns = []
        for byte in range(num_bytes):
            parts = [_shift(grouped[:, code], start).astype(jnp.uint8) for code, start in _codes_in_byte(bits, byte)]
            columns.append(reduce(jnp.bitwise_or, parts))
        return jnp.stack(columns, axis=1).reshape(-1)

    data = _pack_groups(codes.astype(code_type(bits)), num_codes, pack)
    return data[: packed_nbytes(codes.size, bits)]


@partial(lazy_jit, static=("bits", "size"))
def unpack_codes(data: jax.Array, bits: int, size: int) -> jax.Array:
    """Unpack `size` codes from the output of `pack_codes`.

    Returns:
        uint8, or uint16 for more than 8 bits.

    Raises:
        CodecError: the length of `data` does not match `size`.
    """
    _check_nbytes(data, packed_nbytes(size, bits), f"{size} codes of {bits} bits")
    num_codes, num_bytes = _group_size(bits)
    dtype, mask = code_type(bits), 2**bits - 1
    if num_bytes == 1:
        codes: jax.Array = data[:, None] >> bits * jnp.arange(num_codes, dtype=jnp.uint8) & mask
        return codes.reshape(-1)[:size]
    grouped = _to_groups(data, num_bytes).astype(dtype)
    columns: list[Any] = [0] * num_codes
    for byte in range(num_bytes):
        for code, start in _codes_in_byte(bits, byte):
            columns[code] |= _shift(grouped[:, byte], -start)
    stacked: jax.Array = jnp.stack(columns, axis=1) & dtype(mask)
    return stacked.reshape(-1)[:size]


def pack_on_host(codes: IntArray, bits: int) -> IntArray:
    """Pack codes like `pack_codes`, in numpy."""
    num_codes, num_bytes = _group_size(bits)
    if num_bytes > 1:
        writer = BitWriter()
        writer.write_fields(codes, bits)
        return writer.finish()
    data = np.zeros(packed_nbytes(codes.size, bits), np.uint8)
    for index in range(num_codes):
        part = codes[index::num_codes]
        data[: part.size] |= part << np.uint8(bits * index)
    return data


def unpack_on_host(data: IntArray, bits: int, size: int) -> IntArray:
    """Unpack codes like `unpack_codes`, in numpy."""
    _check_nbytes(data, packed_nbytes(size, bits), f"{size} codes of {bits} bits")
    num_codes, num_bytes = _group_size(bits)
    if num_bytes > 1:
        fields = BitReader(data, "codes").read_fields(bits, size)
        return fields.astype(np.uint8 if bits <= 8 else np.uint16)
    codes = np.empty(size, np.uint8)
    for index in range(num_codes):
        part = codes[index::num_codes]
        part[:] = data[: part.size] >> np.uint8(bits * index) & np.uint8(2**bits - 1)
    return codes


@lazy_jit
def pack_trits(trits: jax.Array) -> jax.Array:
    """Pack base-3 digits into ceil(size / 5) bytes, five per byte, least significant first."""
    weights = 3 ** jnp.arange(TRITS_PER_BYTE, dtype=jnp.uint8)
    return _pack_groups(
        trits.astype(jnp.uint8), TRITS_PER_BYTE, lambda grouped: jnp.sum(grouped * weights, axis=1, dtype=jnp.uint8)
    )


@partial(lazy_jit, static=("size",))
def unpack_trits(data: jax.Array, size: int) -> jax.Array:
    """Unpack base-3 digits from a vector of bytes.

    Args:
        data: the output of `pack_trits`; bytes above 242, which `pack_trits` never produces, are clipped to 242.
        size: the number of digits.

    Raises:
        CodecError: the length of `data` does not match `size`.
    """
    _check_nbytes(data, -(-size // TRITS_PER_BYTE), f"{size} digits of base 3")
    # Multiplying by ceil(2**16 / 3**j) and shifting divides any byte by 3**j exactly, and is faster than a division.
    reciprocals = jnp.asarray([-(-(2**16) // 3**index) for index in range(TRITS_PER_BYTE)], jnp.uint32)
    valid = jnp.minimum(data, 3**TRITS_PER_BYTE - 1)
    quotients = valid[:, None].astype(jnp.uint32) * reciprocals >> 16
    return (quotients % 3).astype(jnp.uint8).reshape(-1)[:size]


def _group_size(bits: int) -> tuple[int, int]:
    """Return the smallest number of codes that fills whole bytes, and that number of bytes."""
    if not 1 <= bits <= MAX_CODE_BITS:
        raise ValueError(f"expected codes of 1 to {MAX_CODE_BITS} bits; got {bits}")
    num_codes = 8 // math.gcd(bits, 8)
    return num_codes, num_codes * bits // 8


def _to_groups(vector: jax.Array, size: int) -> jax.Array:
    return jnp.pad(vector, (0, -vector.size % size)).reshape(-1, size)


def _pack_groups(codes: jax.Array, size: int, pack: Callable[[jax.Array], jax.Array]) -> jax.Array:
    """Pack the full groups and the remainder separately, so that padding the last group does not slow down the rest."""
    num_whole = codes.size // size * size
    whole = pack(codes[:num_whole].reshape(-1, size))
    if num_whole == codes.size:
        return whole
    return jnp.concatenate([whole, pack(_to_groups(codes[num_whole:], size))])


def _codes_in_byte(bits: int, byte: int) -> Iterator[tuple[int, int]]:
    """For each code of a group that overlaps a byte, yield the index and the bit offset from that byte."""
    for code in range(_group_size(bits)[0]):
        start = bits * code - 8 * byte
        if -bits < start < 8:
            yield code, start


def _shift(values: jax.Array, places: int) -> jax.Array:
    """Shift integers left, or right if `places` is negative."""
    return values << places if places >= 0 else values >> -places


def _check_nbytes(data: Any, nbytes: int, contents: str) -> None:
    if data.dtype != "uint8" or data.shape != (nbytes,):
        raise CodecError(
            f"a payload is truncated or damaged: expected uint8[{nbytes}], {contents}; got "
            f"{data.dtype}{list(data.shape)}"
        )
