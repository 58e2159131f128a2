"""Detect where a replay first differs from the recorded run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.errors import PsgdsimError
from psgdsim.real import record_format


class Divergence(PsgdsimError):
    """A replay's results or actions differ from the record."""


def hash_mismatch(tree: Any, recorded: Sequence[int]) -> str | None:
    """Describe the first array of a pytree whose hash differs from the recorded one; return None if all match."""
    hashes = record_format.leaf_hashes(tree)
    if hashes == recorded:
        return None
    if len(hashes) != len(recorded):
        return f"expected {len(recorded)} arrays; got {len(hashes)}"
    rows = zip(trees.named_leaves(tree), recorded, hashes, strict=True)
    return next(f"array {name}: expected crc32 {old:08x}; got {new:08x}" for (name, _), old, new in rows if old != new)
