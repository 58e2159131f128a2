"""Codecs that compute nothing with jax, so that a run can hand them numpy's arrays.

Any other codec around or beside one on the host gets jax's arrays, and each conversion takes longer than a small
model's `encode`. The mark is on the functions, so a codec that is copied with another function loses it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import flatten_util, jax, np
from psgdsim.base.types import Array, PyTree

if TYPE_CHECKING:
    from psgdsim.codecs.base import Codec

_MARKED: Final[WeakSet[Callable[..., Any]]] = WeakSet()


def taking_numpy(codec: Codec, *, like: Codec | None = None) -> Codec:
    """Mark a codec that takes numpy's arrays, and a key's data for the key; a wrapper does if `like` does."""
    if like is None or takes_numpy(like):
        _MARKED.update((codec.encode, codec.decode))
    return codec


def takes_numpy(codec: Codec) -> bool:
    """Return whether a codec has the mark of `taking_numpy`."""
    return codec.is_on_host and codec.encode in _MARKED and codec.decode in _MARKED


def ravel(tree: PyTree, *, in_numpy: bool) -> tuple[Array, Callable[[Array], PyTree]]:
    """Like `ravel_pytree`; with `in_numpy`, numpy's arrays of one dtype give numpy's vector."""
    leaves = jax.tree.leaves(tree) if in_numpy else []
    if not leaves or any(type(leaf) is not np.ndarray or leaf.dtype != leaves[0].dtype for leaf in leaves):
        return flatten_util.ravel_pytree(tree)
    return np.concatenate(leaves, axis=None), lambda vector: trees.from_vectors([vector], tree)
