"""Checkpoints from which runs can resume: `checkpoints/` in a run folder.

Each file (see `psgdsim.checkpoint`) stores all arrays, equal ones only once. Its metadata holds the tree structure.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from psgdsim.base import trees
from psgdsim.base.errors import CheckpointError
from psgdsim.base.io import checkpoint
from psgdsim.base.io.atomic import write_whole
from psgdsim.base.io.treedef import filled, outline
from psgdsim.base.lazy import jax, np
from psgdsim.compat.checkpoints import FORMER_FORMAT, with_present_keys

FOLDER: Final = "checkpoints"

FORMAT: Final = 2
"""The format version of a run's checkpoint."""

_NAME: Final = re.compile(r"step-(\d+)\.safetensors")


class RunState(NamedTuple):
    """The state needed to resume a run after a step.

    Attributes:
        step: the last step that all ranks finished.
        ranks: the driver and program state of each rank, as a tree (see `base.io.treedef.outline`).
        evals: the rows of all evaluations until then.
    """

    step: int
    ranks: dict[int, Any]
    evals: list[dict[str, Any]]


def save(folder: Path, state: RunState, num_kept: int, spared: Collection[int] = ()) -> None:
    """Save a checkpoint in a run folder, and remove all but the last `num_kept` (for `spared`, see `prune`).

    Raises:
        CheckpointError: the state cannot be serialized, or the disk is full; earlier checkpoints are kept.
    """
    path, data = _path(folder, state.step), dumps(tuple(state))
    try:
        path.parent.mkdir(exist_ok=True)
        write_whole(path, lambda file: file.write(data))
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be written: {error.strerror or error}") from None
    prune(folder, state.step, num_kept, {*spared} - {state.step})


def prune(folder: Path, last: int, num_kept: int, spared: Collection[int] = ()) -> None:
    """Remove all but the last `num_kept` checkpoints up to step `last`; `spared` ones stay and do not count."""
    for step in [step for step in saved_steps(folder) if step <= last and step not in spared][:-num_kept]:
        _path(folder, step).unlink(missing_ok=True)


def prune_whole(folder: Path, last: int, num_kept: int, suspects: Collection[int]) -> None:
    """Prune like `prune`, but spare those of the `suspects` that are damaged, so that `num_kept` whole ones stay."""
    prune(folder, last, num_kept, [step for step in suspects if not is_whole(folder, step)])


def remove_after(folder: Path, last: int, spared: Collection[int] = ()) -> None:
    """Remove the checkpoints after step `last`, except the `spared` ones."""
    for step in saved_steps(folder):
        if step > last and step not in spared:
            _path(folder, step).unlink(missing_ok=True)


def dumps(tree: Any) -> bytes:
    """Serialize a tree as a checkpoint (see `base.io.treedef.outline` for the supported types)."""
    plain, arrays = outline(tree)
    known = {id(array): array for array in arrays}  # the same array often occurs many times
    names_by_id = {place: _name(array) for place, array in known.items()}
    names = [names_by_id[id(array)] for array in arrays]
    metadata = {"run": msgspec.json.encode([plain, names]).decode(), "run format": str(FORMAT)}
    return checkpoint.dumps("checkpoint", dict(zip(names, arrays, strict=True)), metadata)


def loads(name: object, data: bytes) -> Any:
    """Return the tree that `dumps` was given, with `name` in error messages.

    Raises:
        CheckpointError: it is damaged.
    """
    arrays, metadata = checkpoint.loads(str(name), data)
    if metadata.get("run format") not in (str(FORMER_FORMAT), str(FORMAT)):
        found = metadata.get("run format", "no run at all")
        raise CheckpointError(
            f"{name}: expected a run in format {FORMER_FORMAT} or {FORMAT}; got {found}: use the psgdsim that wrote it"
        )
    try:
        plain, names = msgspec.json.decode(metadata["run"])
        return filled(plain, [arrays[each] for each in names])
    except (KeyError, TypeError, ValueError, msgspec.MsgspecError) as error:
        raise CheckpointError(f"{name}: expected the checkpoint of a run: {error!r:.80}") from None


def restored(saved: Any, like: Any) -> Any:
    """Convert a loaded state back to the program's types, using its initial state `like` as the template."""
    plain, arrays = outline(saved)
    return with_present_keys(filled(plain, list(map(_for_program, arrays))), like)


def _for_program(array: Any) -> Any:
    """Return an array as jax's, unless that would narrow it: a program's numpy array may have 64 bits."""
    is_wide = isinstance(array, np.ndarray) and jax.dtypes.canonicalize_dtype(array.dtype) != array.dtype
    return array if is_wide else jax.numpy.asarray(array)


def _name(array: Any) -> str:
    """Return a name derived from an array's content."""
    if not checkpoint.is_key(array):
        return trees.digest(array)

    return f"key-{trees.digest(jax.random.key_data(array))}"


def load(folder: Path, step: int) -> RunState:
    """Load a run as it was after a step.

    Raises:
        CheckpointError: the file cannot be read, or is damaged.
    """
    return RunState(*read(_path(folder, step)))


def is_whole(folder: Path, step: int) -> bool:
    """Whether the checkpoint of a step can be loaded."""
    try:
        load(folder, step)
    except CheckpointError:
        return False
    return True


def read(path: Path) -> Any:
    """Return the tree in a file; raise `CheckpointError` if it cannot be read, or is damaged."""
    try:
        data = path.read_bytes()
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be read: {error.strerror or error}") from None
    return loads(path, data)


def saved_steps(folder: Path) -> list[int]:
    """Return the steps after which a run was saved, ascending."""
    names = [_NAME.fullmatch(path.name) for path in (folder / FOLDER).glob("step-*")]
    return sorted(int(name[1]) for name in names if name)


def _path(folder: Path, step: int) -> Path:
    return folder / FOLDER / f"step-{step}.safetensors"
