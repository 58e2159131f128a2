"""Save and load pytrees of arrays bit for bit: parameters, optimizer states and codec states.

A checkpoint is one safetensors file: a JSON header followed by raw little-endian numbers. No content is ever
executed. Tensors are named by their path in the tree, such as `layers/0/weight` (see `trees.named_leaves`). The header
entry `psgdsim` holds the metadata, the PRNG implementation of each jax random key, and a sha256 of both and of all
tensors.
"""

from __future__ import annotations

import hashlib
import io
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.io.files import read_bounded
from psgdsim.base.io.stored_arrays import (
    DTYPE_CODES,
    DTYPES,
    FileLocation,
    StoredArray,
    dtype_from_code,
    is_key,
    to_stored_array,
)
from psgdsim.base.lazy import jax, np

PyTree = Any

FORMAT: Final = 1
"""The format version of the header entry."""

MAX_HEADER: Final = 100_000_000
"""The maximum amount by which a file may exceed the size of its tensors [byte]."""

_METADATA: Final = "__metadata__"
_LENGTH_NBYTES: Final = 8
"""The size of the header-length field at the start of a file."""


class Checkpoint(NamedTuple):
    """The contents of a checkpoint file.

    Attributes:
        tree: the saved tree.
        metadata: the saved metadata.
    """

    tree: PyTree
    metadata: dict[str, str]


class _HeaderInfo(msgspec.Struct, forbid_unknown_fields=True):
    """Header data besides names, dtypes and shapes; `keys` maps each random key to its PRNG implementation."""

    format: int
    keys: dict[str, str]
    metadata: dict[str, str]


class _HashedHeader(msgspec.Struct, forbid_unknown_fields=True):
    """`_HeaderInfo` with a sha256 that also covers the tensors."""

    about: _HeaderInfo
    sha256: str


class _TensorEntry(msgspec.Struct):
    """A tensor in the header of a safetensors file."""

    dtype: str
    shape: tuple[int, ...]
    data_offsets: tuple[int, int]


def save(path: str | os.PathLike[str], tree: PyTree, metadata: Mapping[str, str] | None = None) -> None:
    """Save a tree atomically: a crash leaves either the complete new file or the previous one.

    Args:
        path: the file, replaced if it exists; the folder must exist.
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
    leaves = _stored_leaves(path, tree)
    info = _header_info(path, leaves, metadata)
    try:
        write_atomically(Path(path), lambda file: _write_safetensors(file, leaves, info))
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be written: {error.strerror or error}") from None


def dumps(name: str | os.PathLike[str], tree: PyTree, metadata: Mapping[str, str] | None = None) -> bytes:
    """Serialize a tree to the bytes of a checkpoint file (see `save`); `name` appears in error messages."""
    leaves = _stored_leaves(name, tree)
    file = io.BytesIO()
    _write_safetensors(file, leaves, _header_info(name, leaves, metadata))
    return file.getvalue()


def _header_info(
    name: str | os.PathLike[str], leaves: Mapping[str, StoredArray], metadata: Mapping[str, str] | None
) -> _HeaderInfo:
    entries = dict(metadata or {})
    if not all(isinstance(text, str) for pair in entries.items() for text in pair):
        raise CheckpointError(f"{name}: metadata: expected text by name; got {entries!r:.60}")
    kinds = {name: leaf.key_kind for name, leaf in sorted(leaves.items()) if leaf.key_kind is not None}
    return _HeaderInfo(FORMAT, kinds, entries)


def _write_safetensors(file: io.BufferedIOBase, leaves: Mapping[str, StoredArray], about: _HeaderInfo) -> None:
    """Write a file piece by piece; safetensors' writer holds and copies all tensors in memory."""
    entries = {}
    end = 0
    for name in sorted(leaves, key=lambda name: (-leaves[name].dtype.itemsize, name)):  # so that each is aligned
        leaf = leaves[name]
        entries[name] = _TensorEntry(DTYPE_CODES[leaf.dtype.name], leaf.shape, (end, end + leaf.nbytes))
        end += leaf.nbytes
    start = len(_encode_header(entries, _HashedHeader(about, hashlib.sha256().hexdigest())))

    def copy(name: str, offset: int, piece: memoryview) -> None:
        file.seek(start + entries[name].data_offsets[0] + offset)
        file.write(piece)

    hashed = _HashedHeader(about, _sha256(leaves, about, copy))
    file.seek(0)
    file.write(_encode_header(entries, hashed))


def _encode_header(entries: Mapping[str, _TensorEntry], hashed: _HashedHeader) -> bytes:
    """Return the bytes that precede the tensors: the header's length, and the padded header."""
    text = msgspec.json.encode({_METADATA: {"psgdsim": msgspec.json.encode(hashed).decode()}, **entries})
    text += b" " * (-len(text) % _LENGTH_NBYTES)
    return len(text).to_bytes(_LENGTH_NBYTES, "little") + text


def load(path: str | os.PathLike[str], like: PyTree) -> Checkpoint:
    """Validate a checkpoint and load its tree.

    Memory use is a few times the file's size, whatever sizes the header declares.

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
    expected = _stored_leaves(path, like)
    try:
        data = read_bounded(path, MAX_HEADER + sum(leaf.nbytes for leaf in expected.values()))
    except ValueError as error:
        raise CheckpointError(str(error)) from None
    tensors, info = _parse_bytes(path, data)
    _check_tensor_types(path, tensors, expected)
    leaves = [_restore_leaf(tensors[name].to_numpy(), leaf) for name, leaf in trees.named_leaves(like)]
    return Checkpoint(jax.tree.unflatten(jax.tree.structure(like), leaves), info.metadata)


def read(path: str | os.PathLike[str]) -> Checkpoint:
    """Validate a checkpoint and read all its tensors by name, without a template tree.

    Args:
        path: the file, which is read whole.

    Returns:
        A dict of numpy arrays and random keys by name, and the metadata.

    Raises:
        CheckpointError: the file cannot be read, or is damaged.
    """
    leaves, metadata = read_lazily(path)
    try:
        return Checkpoint({name: leaf.value() for name, leaf in leaves.items()}, metadata)
    except OSError as error:
        raise _unreadable_error(path, error) from None


def read_lazily(path: str | os.PathLike[str]) -> Checkpoint:
    """Like `read`, but leave the tensors in the file: each is a `StoredArray`."""
    from safetensors import SafetensorError, safe_open

    try:
        with Path(path).open("rb") as file:
            nbytes = os.fstat(file.fileno()).st_size
            try:
                with safe_open(path, "numpy"):  # it checks the header against the size
                    header = file.read(int.from_bytes(file.read(_LENGTH_NBYTES), "little"))
            except SafetensorError as error:
                raise _damaged_error(path, error, nbytes) from None
        leaves, info = _verify_tensors(
            path, header, nbytes, lambda start, _end: FileLocation(Path(path).absolute(), start)
        )
    except OSError as error:
        raise _unreadable_error(path, error) from None
    return Checkpoint(leaves, info.metadata)


def loads(name: str | os.PathLike[str], data: bytes) -> Checkpoint:
    """Like `read`, but take the contents of the file as bytes."""
    leaves, info = _parse_bytes(name, data)
    return Checkpoint({key: leaf.value() for key, leaf in leaves.items()}, info.metadata)


def _stored_leaves(path: str | os.PathLike[str], tree: PyTree) -> dict[str, StoredArray]:
    """Return all leaves by name, in their saved form."""
    leaves: dict[str, StoredArray] = {}
    for name, leaf in trees.named_leaves(tree):
        if name in leaves or name == _METADATA:
            raise CheckpointError(f"{path}: {name}: expected another name; this one is taken")
        leaves[name] = to_stored_array(f"{path}: {name}", leaf)
    return leaves


def _sha256(
    leaves: Mapping[str, StoredArray],
    about: _HeaderInfo,
    on_piece: Callable[[str, int, memoryview], None] = lambda *_: None,
) -> str:
    """Return `trees.digest` of `about` and the tensors; `on_piece` gets each tensor's name, offsets and pieces."""
    text = msgspec.json.encode(about, order="deterministic")
    sha = hashlib.sha256(trees.digest_header("about", np.dtype(np.uint8), (len(text),)) + text)
    for name, leaf in sorted(leaves.items()):
        sha.update(trees.digest_header(f"tensors/{name}", leaf.dtype, leaf.shape))
        offset = 0
        for piece in leaf.iter_pieces():
            sha.update(piece)
            on_piece(name, offset, piece)
            offset += len(piece)
    return sha.hexdigest()


def _parse_bytes(path: str | os.PathLike[str], data: bytes) -> tuple[dict[str, StoredArray], _HeaderInfo]:
    """Parse the bytes of a file into separately allocated tensors and the header data."""
    from safetensors import SafetensorError, deserialize

    try:
        deserialize(data)  # type: ignore[no-untyped-call]
    except SafetensorError as error:
        raise _damaged_error(path, error, len(data)) from None
    header = data[_LENGTH_NBYTES : _LENGTH_NBYTES + int.from_bytes(data[:_LENGTH_NBYTES], "little")]
    return _verify_tensors(path, header, len(data), lambda start, end: np.frombuffer(data, np.uint8)[start:end].copy())


def _verify_tensors(
    path: str | os.PathLike[str], header: bytes, nbytes: int, source: Callable[[int, int], Any]
) -> tuple[dict[str, StoredArray], _HeaderInfo]:
    """Verify the sha256 of a valid safetensors file and return its tensors; `source` takes a byte range."""
    try:
        texts = msgspec.json.decode(header, type=dict[str, msgspec.Raw])
        metadata = msgspec.json.decode(texts.pop(_METADATA, b"{}"), type=dict[str, str])
        hashed = msgspec.json.decode(metadata.get("psgdsim", ""), type=_HashedHeader)
        entries = {name: msgspec.json.decode(text, type=_TensorEntry) for name, text in texts.items()}
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise _damaged_error(path, error, nbytes) from None
    info = hashed.about
    if info.format != FORMAT:
        raise CheckpointError(f"{path}: expected format {FORMAT}; got {info.format}")
    leaves = {}
    for name, entry in entries.items():
        if entry.dtype not in DTYPES:
            raise CheckpointError(f"{path}: {name}: expected one of {', '.join(sorted(DTYPES))}; got {entry.dtype}")
        start, end = (_LENGTH_NBYTES + len(header) + offset for offset in entry.data_offsets)
        leaves[name] = StoredArray(
            dtype_from_code(entry.dtype), entry.shape, source(start, end), info.keys.get(name), name
        )
    sha256 = _sha256(leaves, info)
    if sha256 != hashed.sha256:
        raise CheckpointError(f"{path}: damaged: expected the sha256 {hashed.sha256!r:.70}; got {sha256}")
    return leaves, info


def _damaged_error(path: str | os.PathLike[str], error: Exception, nbytes: int) -> CheckpointError:
    return CheckpointError(f"{path}: damaged, or no checkpoint: {error} ({nbytes} bytes)")


def _unreadable_error(path: str | os.PathLike[str], error: OSError) -> CheckpointError:
    return CheckpointError(f"{path}: cannot be read: {error.strerror or error}")


def _check_tensor_types(
    path: str | os.PathLike[str], leaves: Mapping[str, StoredArray], expected: Mapping[str, StoredArray]
) -> None:
    """Check the tensors of a file against the expected ones, name by name."""
    actual = {name: _describe_tensor(leaf) for name, leaf in leaves.items()}
    wanted = {name: _describe_tensor(leaf) for name, leaf in expected.items()}
    for name in sorted(actual | wanted):
        if actual.get(name) != wanted.get(name):
            pair = f"expected {wanted.get(name, 'no such tensor')}; got {actual.get(name, 'no such tensor')}"
            raise CheckpointError(f"{path}: {name}: {pair}")


def _describe_tensor(leaf: StoredArray) -> str:
    return f"{leaf.dtype}{list(leaf.shape)}" + ("" if leaf.key_kind is None else f", a random key of {leaf.key_kind}")


def _restore_leaf(array: np.ndarray[Any, Any], like: Any) -> Any:
    """Convert a tensor to the type of the template leaf `like`."""
    if isinstance(like, jax.Array):
        numbers = jax.numpy.asarray(array)
        return jax.random.wrap_key_data(numbers, impl=jax.random.key_impl(like)) if is_key(like) else numbers
    if isinstance(like, np.ndarray):
        return array
    return array[()] if isinstance(like, np.generic) else array.item()
