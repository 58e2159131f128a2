"""QSGD's variable-length messages: Elias omega codes of the non-zero levels, computed on the host."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import np
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.bits import BitReader, BitWriter
from psgdsim.codecs.entropy import read_omega, write_omega
from psgdsim.codecs.levels import level_bits, num_blocks
from psgdsim.codecs.packing import pack_on_host, unpack_on_host

if TYPE_CHECKING:
    from psgdsim.codecs.bits import IntArray


@dataclass(frozen=True)
class EliasLevels:
    """A variable-length encoding of the codes of `levels.to_levels`.

    The bit string holds, in order: for each bucket, the number of non-zero levels plus one; the distance of each
    non-zero level from the previous one (for a bucket's first, from the position before the bucket); all signs; all
    levels. Counts, distances and levels are in omega code.

    Args:
        levels: the highest level.
        bucket_size: values per bucket; None for one bucket.
    """

    levels: int
    bucket_size: int | None

    def pack(self, payload: Payload, like: PyTree) -> dict[str, Any]:
        """Pack a QSGD payload into `{"norms": ..., "bits": ...}`."""
        bits = level_bits(self.levels)
        codes = unpack_on_host(np.asarray(payload["codes"]), bits, like.size)
        indices = np.flatnonzero(codes)
        signed = codes[indices]
        buckets = indices // self._bucket_length(like.size)
        before = np.maximum(np.append(-1, indices[:-1]), buckets * self._bucket_length(like.size) - 1)
        writer = BitWriter()
        write_omega(writer, 1 + np.bincount(buckets, minlength=num_blocks(like.size, self.bucket_size)))
        write_omega(writer, indices - before)
        writer.write_bits(signed >> (bits - 1))
        write_omega(writer, signed & (2 ** (bits - 1) - 1))
        return {"norms": np.asarray(payload["norms"]), "bits": writer.finish()}

    def unpack(self, packed: Any, like: PyTree) -> dict[str, Any]:
        """Return the QSGD payload; the inverse of `pack`.

        Raises:
            CodecError: `packed` is not a valid output of `pack` for a vector of this size.
        """
        if not isinstance(packed, dict) or packed.keys() != {"norms", "bits"}:
            raise CodecError(f"a payload is damaged: expected norms and bits; got {packed!r:.60}")
        norms, num_norms = packed["norms"], num_blocks(like.size, self.bucket_size)
        if getattr(norms, "dtype", None) != np.float32 or norms.shape != (num_norms,):
            raise CodecError(f"norms: truncated or damaged: expected {num_norms} of float32; got {norms!r:.60}")
        bits = level_bits(self.levels)
        reader = BitReader(packed["bits"], "bits of levels")
        indices = self._read_indices(reader, like.size)
        signs = reader.read_bits(len(indices))
        magnitudes = read_omega(reader, len(indices))
        reader.finish()
        if len(magnitudes) and magnitudes.max() > self.levels:
            raise reader.damage_error(f"expected levels of at most {self.levels}; got {magnitudes.max()}")
        codes = np.zeros(like.size, np.uint8 if bits <= 8 else np.uint16)
        codes[indices] = magnitudes + (signs.astype(np.int64) << (bits - 1))
        return {"norms": norms, "codes": pack_on_host(codes, bits)}

    def _read_indices(self, reader: BitReader, size: int) -> IntArray:
        """Read the indices of the non-zero levels."""
        columns = self._bucket_length(size)
        counts = read_omega(reader, num_blocks(size, self.bucket_size)) - 1
        lengths = np.minimum(columns, size - columns * np.arange(len(counts)))
        if (counts > lengths).any():
            raise reader.damage_error(f"expected at most {columns} levels above 0 in a bucket; got {counts.max()}")
        gaps = read_omega(reader, int(counts.sum()))
        if len(gaps) and gaps.max() > columns:
            raise reader.damage_error(f"expected distances of at most {columns}; got {gaps.max()}")
        sums = np.append(0, np.cumsum(gaps))
        ends = np.cumsum(counts)
        if (sums[ends] - sums[ends - counts] > lengths).any():
            raise reader.damage_error("a level lies beyond its bucket")
        shifts = columns * np.arange(len(counts)) - 1 - sums[ends - counts]
        indices: IntArray = sums[1:] + np.repeat(shifts, counts)
        return indices

    def _bucket_length(self, size: int) -> int:
        return size if self.bucket_size is None else min(self.bucket_size, size)
