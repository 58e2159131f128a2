"""Decorators that adapt a public collective to the caller: copies for users' programs, and trees for sums."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar, cast

from psgdsim.base.errors import ProgramError
from psgdsim.base.lazy import jax, np
from psgdsim.base.state.copies import frozen_copy, frozen_payload
from psgdsim.base.types import Array, Payload, PyTree
from psgdsim.core.collectives.base import FROM_VECTORS, VECTORS
from psgdsim.core.copying_node import CopyingNode, to_python_int, to_python_ints, writable_result
from psgdsim.core.node import Node

Operation = TypeVar("Operation", bound=Callable[..., Coroutine[Any, Any, Any]])

_LISTS_OF_RANKS: Final = ("ranks", "senders")

_INT32_LIMIT: Final = 2**31


def payload_collective(operation: Operation) -> Operation:
    """Decorate a collective that passes payloads on; a user's program gets copies, even of its own payload."""
    return _copy_user_arguments(operation, frozen_payload)


def cutting_collective(operation: Operation) -> Operation:
    """Decorate a collective that cuts a vector; the vector of a user's program is copied once."""
    return _copy_user_arguments(operation, _freeze_and_narrow)


def vector_collective(operation: Operation) -> Operation:
    """Like `cutting_collective`, for a collective that adds vectors."""
    copying = cutting_collective(operation)

    @functools.wraps(operation)
    def call(node: Node, *arguments: Any, **settings: Any) -> Coroutine[Any, Any, Any]:
        if type(node) is CopyingNode:
            _refuse_overflow(node.world_size, (arguments, settings.get("vector")))
        return copying(node, *arguments, **settings)

    return cast(Operation, call)


def pytree_collective(operation: Operation) -> Operation:
    """Decorate a sum of vectors like `vector_collective`, and also accept trees, as one vector per dtype."""
    return _accept_trees(operation, lambda value: len(getattr(value, "shape", ())) == 1)


def unsplit_pytree_collective(operation: Operation) -> Operation:
    """Like `pytree_collective`, for a sum that splits nothing, and so sends one array of any shape unchanged."""
    return _accept_trees(operation, lambda value: hasattr(value, "shape"))


def _accept_trees(operation: Operation, is_accepted: Callable[[PyTree], bool]) -> Operation:
    @functools.wraps(operation)
    def call(node: Node, vector: PyTree, **settings: Any) -> Coroutine[Any, Any, Any]:
        if is_accepted(vector):
            return operation(node, vector, **settings)
        return _sum_tree(operation, node, vector, **settings)

    return vector_collective(cast(Operation, call))


async def _sum_tree(operation: Callable[..., Any], node: Node, tree: PyTree, *, tag: str, **settings: Any) -> PyTree:
    """Return the sum of a tree, given an operation on vectors; None on a rank that gets no sum."""
    tree = _freeze_and_narrow(tree)
    totals = []
    for index, vector in enumerate(await node.compute(VECTORS, tree)):
        totals.append(await operation(node, vector, tag=f"{tag} {index}" if index else tag, **settings))
    if any(total is None for total in totals):
        return None
    return await node.compute(FROM_VECTORS, totals, tree)


def _freeze_and_narrow(tree: PyTree) -> PyTree:
    """Return a frozen tree in the kernels' compute dtypes, so that all messages use these dtypes in both modes."""
    return frozen_copy(jax.tree.map(_narrow_dtype, frozen_copy(tree)))


def _narrow_dtype(leaf: Array) -> Array:
    if not isinstance(leaf, np.ndarray | np.generic | int | float):
        return leaf
    array = np.asarray(leaf)
    narrow = array.astype(jax.dtypes.canonicalize_dtype(array.dtype), copy=False)
    if array.dtype.kind in "iu" and narrow is not array and (wrapped := array[narrow != array]).size:
        raise ProgramError(
            f"this collective sends integers as {narrow.dtype}: expected values that fit; got {wrapped[0]}. Exchange "
            "them with all_gather, which keeps 64 bits"
        )
    return narrow


def _refuse_overflow(world_size: int, tree: PyTree) -> None:
    """Raise `ProgramError` if the sum of a narrowed integer would wrap, were it as large on all ranks."""
    for leaf in jax.tree.leaves(tree):
        if not (isinstance(leaf, int) or str(getattr(leaf, "dtype", "")).endswith("int64")):
            continue
        largest = np.abs(np.asarray(frozen_copy(leaf), float)).max(initial=0)
        if largest < _INT32_LIMIT <= largest * world_size:  # `_narrow_dtype` refuses larger ones
            raise ProgramError(
                f"this collective sums 64-bit integers in 32 bits: expected values whose sum over {world_size} ranks "
                f"fits; got {largest:.0f}. Exchange them with all_gather, and add them in numpy"
            )


def _copy_user_arguments(operation: Operation, freeze: Callable[[Payload], Payload]) -> Operation:
    async def on_copies(node: CopyingNode, arguments: tuple[Any, ...], settings: dict[str, Any]) -> Any:
        plain = {name: _freeze_keyword(name, value, freeze) for name, value in settings.items()}
        return await writable_result(operation(node.inner, *map(freeze, arguments), **plain))

    @functools.wraps(operation)
    def call(node: Node, *arguments: Any, **settings: Any) -> Coroutine[Any, Any, Any]:
        if type(node) is CopyingNode:
            return on_copies(node, arguments, settings)
        return operation(node, *arguments, **settings)

    return cast(Operation, call)


def _freeze_keyword(name: str, value: Any, freeze: Callable[[Payload], Payload]) -> Any:
    """Return a collective's keyword argument with frozen arrays, and with Python's integers for numpy's."""
    if name in ("vector", "payload"):
        return freeze(value)
    if name in _LISTS_OF_RANKS and value is not None:
        return to_python_ints(value)
    return to_python_int(value)
