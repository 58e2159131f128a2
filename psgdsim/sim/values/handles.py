"""Handles: the placeholders that a program holds instead of arrays in a simulation."""

from __future__ import annotations

import re
from collections.abc import Hashable, Sequence
from typing import Any, Final, NoReturn, TypeAlias

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ProgramError
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.base.xla.host_arrays import fetch

Arguments: TypeAlias = tuple[PyTree, ...]
"""The arguments of a kernel."""

Leaf: TypeAlias = Any
"""A leaf of a kernel's arguments or result: a handle, an array, a plain number or text."""

DType: TypeAlias = "np.dtype[Any]"
TreeDef: TypeAlias = "jax.tree_util.PyTreeDef"

HANDLE_ADVICE: Final = "pass it to node.compute(kernel, ...), or read it with await node.read(value)"

_type_codes: dict[tuple[tuple[int, ...], DType], int] = {}


def type_code(shape: tuple[int, ...], dtype: DType) -> int:
    """Return an integer that identifies a shape and a dtype within this process."""
    return _type_codes.setdefault((shape, dtype), len(_type_codes))


class Value:
    """A tensor held by a program; shape and dtype are known, but the contents require `Node.read`."""

    __slots__ = ("__weakref__", "code", "dtype", "shape")

    array: Array

    def __init__(self, shape: Sequence[int], dtype: DType) -> None:
        self.shape = tuple(shape)
        self.dtype = dtype
        self.code = type_code(self.shape, dtype)

    @property
    def is_ready(self) -> bool:
        """Whether the tensor has been computed."""
        return True

    @property
    def numbers(self) -> Array:
        """The contents as a numpy array."""
        return fetch(self.array)

    @property
    def identity(self) -> Hashable:
        """A key that is equal only for handles of one tensor, as long as they are alive."""
        return id(original_of(self))

    def __repr__(self) -> str:
        """Return dtype, shape and any computed contents, for a debugger, without starting a computation."""
        kind = f"{self.dtype}{list(self.shape)}"
        is_shown = self.is_ready and hasattr(self.array, "__array__") and isinstance(self.dtype, np.dtype)
        if not is_shown:
            return f"Value({kind})"
        contents = np.array2string(self.numbers, threshold=16, edgeitems=2)
        return f"Value({kind}, {' '.join(contents.split())})"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"a value has no {name!r}; {HANDLE_ADVICE}")

    def _refuse_arithmetic(self, *_: object) -> NoReturn:
        raise ProgramError(f"a program did arithmetic on a value, or asked for its number; {HANDLE_ADVICE}")

    def __eq__(self, other: object) -> bool:
        if self is other:
            return True
        # A comparison with a number or a tensor asks about the contents; one with None or a string does not.
        if isinstance(other, int | float) or hasattr(other, "dtype"):
            self._refuse_arithmetic()
        return False

    __hash__ = object.__hash__

    def __format__(self, form: str) -> str:
        if form:  # such as `.3f`, which asks for the number
            self._refuse_arithmetic()
        return repr(self)

    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = __rtruediv__ = __matmul__ = (
        _refuse_arithmetic
    )
    __floordiv__ = __rfloordiv__ = __mod__ = __rmod__ = __pow__ = __rpow__ = __rmatmul__ = _refuse_arithmetic
    __neg__ = __pos__ = __abs__ = __round__ = __float__ = __int__ = __index__ = __bool__ = _refuse_arithmetic
    __lt__ = __le__ = __gt__ = __ge__ = __iter__ = __array__ = __getitem__ = __len__ = _refuse_arithmetic


def explain_handle_error(error: BaseException) -> BaseException:
    """Return a program's error, or advice if a library such as PyTorch has rejected the type of a handle."""
    names = "|".join(kind.__name__ for kind in Value.__subclasses__())
    if not (isinstance(error, TypeError) and re.search(rf"\b({names})\b", str(error))):
        return error
    return ProgramError(f"a program used a value as an array; {HANDLE_ADVICE}").with_traceback(error.__traceback__)


class Computed(Value):
    """A tensor that has already been computed."""

    __slots__ = ("array",)

    def __init__(self, array: Array) -> None:
        self.array = array
        super().__init__(array.shape, array.dtype)


class SharedValue(Value):
    """A handle for a result that an identical call has produced before.

    A checkpoint, and a state that is sent, count a handle once however often it occurs. Each call therefore returns its
    own handles, as it returns its own arrays in real mode; otherwise sizes would depend on what a backend has cached.
    """

    __slots__ = ("original",)

    def __init__(self, original: Value) -> None:
        self.original = original
        self.shape = original.shape
        self.dtype = original.dtype
        self.code = original.code

    @property
    def is_ready(self) -> bool:
        """Whether the tensor has been computed."""
        return self.original.is_ready

    @property
    def array(self) -> Array:
        """The tensor."""
        return self.original.array


def original_of(leaf: Leaf) -> Leaf:
    """Return the handle of the call that computed a leaf, or any other leaf unchanged."""
    return leaf.original if type(leaf) is SharedValue else leaf


def leaf_handle(leaf: Leaf) -> Leaf:
    """Return the handle of an array, or any other leaf unchanged."""
    return Computed(leaf) if hasattr(leaf, "dtype") else leaf


def leaf_array(leaf: Leaf) -> Leaf:
    """Return the array of a handle, or any other leaf unchanged."""
    return leaf.array if isinstance(leaf, Value) else leaf


def is_array(leaf: Leaf) -> bool:
    """Return whether a leaf is an array or a handle, rather than a plain Python value."""
    return hasattr(leaf, "dtype")


def snapshot_leaf(leaf: Leaf) -> Leaf:
    """Copy a writeable numpy array, which the program may change before a deferred call runs."""
    return leaf.copy() if isinstance(leaf, np.ndarray) and leaf.flags.writeable else leaf


def replace_leaves(leaves: Sequence[Leaf], places: Sequence[int], replacements: Sequence[Leaf]) -> list[Leaf]:
    """Return a copy of `leaves` with `replacements` at the indices `places`."""
    by_place = dict(zip(places, replacements, strict=True))
    return [by_place.get(place, leaf) for place, leaf in enumerate(leaves)]


def are_ready(tree: PyTree) -> bool:
    """Return whether all handles in a pytree can be read without waiting."""
    return all(leaf.is_ready for leaf in jax.tree.leaves(tree) if isinstance(leaf, Value))


def wrap(tree: PyTree) -> PyTree:
    """Return a pytree with every array replaced by a handle."""
    return jax.tree.map(leaf_handle, tree)


def unwrap(tree: PyTree) -> PyTree:
    """Return a pytree with every handle replaced by its array."""
    return jax.tree.map(leaf_array, tree)


def to_numpy(tree: PyTree) -> PyTree:
    """Return a pytree with every handle or array replaced by a numpy array."""
    if isinstance(tree, Value):  # as for each cell of a table
        return tree.numbers

    def convert(leaf: Leaf) -> Leaf:
        if isinstance(leaf, Value):
            return leaf.numbers
        if hasattr(leaf, "dtype"):
            return fetch(leaf)
        return leaf

    return jax.tree.map(convert, tree)


def contents_if_ready(leaf: Leaf) -> Leaf:
    """Return a leaf's contents if ready, otherwise None; this never triggers a computation."""
    if not isinstance(leaf, Value):
        return leaf
    return leaf.numbers if leaf.is_ready else None


class DigestCache:
    """A cache of model digests, so that a model shared by several ranks is hashed once."""

    def __init__(self) -> None:
        self._digests: dict[tuple[Hashable, ...], str] = {}

    def digest(self, models: Sequence[Params]) -> str:
        """Return the sha256 of models (see `trees.digest`); the models must stay alive as long as this cache."""
        key = tuple(leaf.identity if isinstance(leaf, Value) else id(leaf) for leaf in jax.tree.leaves(list(models)))
        if key not in self._digests:
            self._digests[key] = trees.digest(to_numpy(list(models)))
        return self._digests[key]
