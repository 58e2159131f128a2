"""Save pytrees of arrays and load them bit for bit: parameters, optimizer states and codec states.

A checkpoint is one safetensors file: a JSON header followed by raw little-endian numbers. Nothing in it is ever
executed. Tensors are named by their path in the tree, such as `layers/0/weight` (see `trees.named_leaves`). The header
entry `psgdsim` holds the metadata, the PRNG implementation of each jax random key, and a sha256 of these and all
tensors.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from psgdsim.base import trees
from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.atomic import write_whole
from psgdsim.base.io.files import read_bounded
from psgdsim.base.lazy import jax, np

PyTree = Any

FORMAT: Final = 1
"""The format version of the header entry."""

MAX_HEADER: Final = 100_000_000
"""The maximum amount by which a file may exceed the size of its tensors [byte]."""

_SIZES: Final = {"int": (8, 16, 32, 64), "uint": (8, 16, 32, 64), "float": (16, 32, 64)}

_DTYPES: Final = {
    "BOOL": "bool",
    "BF16": "bfloat16",
    "F8_E4M3": "float8_e4m3fn",
    "F8_E5M2": "float8_e5m2",
    "C64": "complex64",
    **{f"{kind[0].upper()}{size}": f"{kind}{size}" for kind, sizes in _SIZES.items() for size in sizes},
}
"""The supported dtypes, by their safetensors names."""


class Checkpoint(NamedTuple):
    """The contents of a checkpoint file.

    Attributes:
        tree: the saved tree.
        metadata: the saved metadata.
    """

    tree: PyTree
    metadata: dict[str, str]


class _About(msgspec.Struct, forbid_unknown_fields=True):
    """Header data besides names, dtypes and shapes; `keys` maps each random key to its PRNG implementation."""

    format: int
    keys: dict[str, str]
    metadata: dict[str, str]


class _Sealed(msgspec.Struct, forbid_unknown_fields=True):
    """`_About` with a sha256 that also covers the tensors."""

    about: _About
    sha256: str


class _Header(msgspec.Struct):
    entries: dict[str, str] = msgspec.field(name="__metadata__", default_factory=dict)


class _Leaf(NamedTuple):
    """A leaf in its saved form: the array and, for a random key, its PRNG implementation."""

    array: np.ndarray[Any, Any]
    kind: str | None


def save(path: str | os.PathLike[str], tree: PyTree, metadata: Mapping[str, str] | None = None) -> None:
    """Save a tree atomically: a crash leaves either the complete new file or the previous one.

    Args:
        path: the file, replaced if it exists; its folder must exist.
        tree: a pytree of arrays (bool, integer, float or complex64), numbers and random keys. None stores nothing.
        metadata: additional strings to store in the file.

    Raises:
        CheckpointError: a leaf cannot be saved, or the file cannot be written.

    Example:
        >>> import tempfile
        >>> file = Path(tempfile.mkdtemp()) / "state.safetensors"
        >>> save(file, {"step": 3, "error": [1.5, None]}, {"scenario": "ring"})
        >>> load(file, {"step": 0, "error": [0.0, None]})
        Checkpoint(tree={'error': [1.5, None], 'step': 3}, metadata={'scenario': 'ring'})
    """
    data = dumps(path, tree, metadata)
    try:
        write_whole(Path(path), lambda file: file.write(data))
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be written: {error.strerror or error}") from None


def dumps(name: str | os.PathLike[str], tree: PyTree, metadata: Mapping[str, str] | None = None) -> bytes:
    """Serialize a tree to the bytes of a checkpoint file (see `save`); `name` identifies it in errors."""
    from safetensors.numpy import save as serialize

    leaves = _leaves(name, tree)
    arrays = {name: leaf.array for name, leaf in leaves.items()}
    entries = dict(metadata or {})
    if not all(isinstance(text, str) for pair in entries.items() for text in pair):
        raise CheckpointError(f"{name}: metadata: expected text by name; got {entries!r:.60}")
    about = _About(FORMAT, _kinds(leaves), entries)
    header = {"psgdsim": msgspec.json.encode(_Sealed(about, _sha256(arrays, about))).decode()}
    return bytes(serialize(arrays, header))


def load(path: str | os.PathLike[str], like: PyTree) -> Checkpoint:
    """Validate a checkpoint and load its tree.

    Memory use is a few times the file's size, whatever sizes its header declares.

    Args:
        path: the file.
        like: a tree with the same structure, shapes, dtypes and PRNG implementations, such as an initial state.

    Returns:
        The tree and the metadata. Leaves have the same types as in `like`: jax arrays on the default device, numpy
        arrays or numbers.

    Raises:
        CheckpointError: the file cannot be read, is damaged, or holds another tree; the message says which tensor,
            what was found and what was expected.
    """
    expected = _leaves(path, like)
    try:
        data = read_bounded(path, MAX_HEADER + sum(leaf.array.nbytes for leaf in expected.values()))
    except ValueError as error:
        raise CheckpointError(str(error)) from None
    arrays, about = _read(path, data)
    _check_same(path, arrays, about, expected)
    leaves = [_restored(arrays[name], leaf) for name, leaf in trees.named_leaves(like)]
    return Checkpoint(jax.tree.unflatten(jax.tree.structure(like), leaves), about.metadata)


def read(path: str | os.PathLike[str]) -> Checkpoint:
    """Validate a checkpoint and read all its tensors by name, without a template tree.

    Args:
        path: the file; it is read whole.

    Returns:
        A dict of numpy arrays and random keys by name, and the metadata.

    Raises:
        CheckpointError: the file cannot be read, or is damaged.
    """
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be read: {error.strerror or error}") from None
    return loads(path, data)


def loads(name: str | os.PathLike[str], data: bytes) -> Checkpoint:
    """Like `read`, but take the contents of the file as bytes."""
    arrays, about = _read(name, data)
    kept: dict[str, Any] = {key: array.copy() for key, array in arrays.items()}
    for key, kind in about.keys.items():
        kept[key] = jax.random.wrap_key_data(jax.numpy.asarray(kept[key]), impl=kind)
    return Checkpoint(kept, about.metadata)


def _leaves(path: str | os.PathLike[str], tree: PyTree) -> dict[str, _Leaf]:
    """Return all leaves by name, in their saved form."""
    leaves: dict[str, _Leaf] = {}
    for name, leaf in trees.named_leaves(tree):
        if name in leaves or name == "__metadata__":
            raise CheckpointError(f"{path}: {name}: expected another name; this one is taken")
        leaves[name] = _saved(f"{path}: {name}", leaf)
    return leaves


def is_key(leaf: Any) -> bool:
    """Return whether a leaf is an array of jax random keys."""
    return isinstance(leaf, jax.Array) and jax.numpy.issubdtype(leaf.dtype, jax.dtypes.prng_key)


def _saved(place: str, leaf: Any) -> _Leaf:
    if is_key(leaf):
        return _Leaf(np.asarray(jax.random.key_data(leaf)), str(jax.random.key_impl(leaf)))
    try:
        array = np.asarray(leaf, np.int64 if type(leaf) is int else None, order="C")
    except (OverflowError, TypeError, ValueError) as error:
        raise CheckpointError(f"{place}: cannot be saved: {error}") from None
    array = array.astype(array.dtype.newbyteorder("="), copy=False)
    if array.dtype.name not in _DTYPES.values():
        expected = ", ".join(sorted(_DTYPES.values()))
        raise CheckpointError(f"{place}: cannot be saved: expected one of {expected}; got {array.dtype}: {leaf!r:.60}")
    return _Leaf(array, None)


def _kinds(leaves: Mapping[str, _Leaf]) -> dict[str, str]:
    return {name: leaf.kind for name, leaf in sorted(leaves.items()) if leaf.kind is not None}


def _sha256(arrays: Mapping[str, np.ndarray[Any, Any]], about: _About) -> str:
    return trees.digest({"tensors": dict(arrays), "about": _bytes(msgspec.json.encode(about, order="deterministic"))})


def _bytes(data: bytes) -> np.ndarray[Any, Any]:
    return np.frombuffer(data, np.uint8)


def _read(path: str | os.PathLike[str], data: bytes) -> tuple[dict[str, np.ndarray[Any, Any]], _About]:
    """Return a file's tensors, in their own memory, and its header data."""
    from safetensors import SafetensorError, deserialize

    try:
        tensors = deserialize(data)  # type: ignore[no-untyped-call]
        header = msgspec.json.decode(data[8 : 8 + int.from_bytes(data[:8], "little")], type=_Header)
        sealed = msgspec.json.decode(header.entries.get("psgdsim", ""), type=_Sealed)
    except (SafetensorError, msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise CheckpointError(f"{path}: damaged, or no checkpoint: {error} ({len(data)} bytes)") from None
    if sealed.about.format != FORMAT:
        raise CheckpointError(f"{path}: expected format {FORMAT}; got {sealed.about.format}")
    arrays = {name: _array(f"{path}: {name}", tensor) for name, tensor in tensors}
    found = _sha256(arrays, sealed.about)
    if found != sealed.sha256:
        raise CheckpointError(f"{path}: damaged: expected the sha256 {sealed.sha256!r:.70}; got {found}")
    return arrays, sealed.about


def _array(place: str, tensor: Mapping[str, Any]) -> np.ndarray[Any, Any]:
    import ml_dtypes  # noqa: F401 - names bfloat16 and the floats of 8 bits

    if tensor["dtype"] not in _DTYPES:
        raise CheckpointError(f"{place}: expected one of {', '.join(sorted(_DTYPES))}; got {tensor['dtype']}")
    return np.frombuffer(tensor["data"], _DTYPES[tensor["dtype"]]).reshape(tensor["shape"])


def _check_same(
    path: str | os.PathLike[str],
    arrays: Mapping[str, np.ndarray[Any, Any]],
    about: _About,
    expected: Mapping[str, _Leaf],
) -> None:
    """Check the tensors of a file against the expected ones, name by name."""
    found = {name: _described(array, about.keys.get(name)) for name, array in arrays.items()}
    wanted = {name: _described(leaf.array, leaf.kind) for name, leaf in expected.items()}
    for name in sorted(found | wanted):
        if found.get(name) != wanted.get(name):
            pair = f"expected {wanted.get(name, 'no such tensor')}; got {found.get(name, 'no such tensor')}"
            raise CheckpointError(f"{path}: {name}: {pair}")


def _described(array: np.ndarray[Any, Any], kind: str | None) -> str:
    return f"{array.dtype}{list(array.shape)}" + ("" if kind is None else f", a random key of {kind}")


def _restored(array: np.ndarray[Any, Any], like: Any) -> Any:
    """Convert a tensor to the type of the template leaf `like`."""
    if isinstance(like, jax.Array):
        numbers = jax.numpy.asarray(array)
        return jax.random.wrap_key_data(numbers, impl=jax.random.key_impl(like)) if is_key(like) else numbers
    if isinstance(like, np.ndarray):
        return array.copy()
    return array[()] if isinstance(like, np.generic) else array.item()
