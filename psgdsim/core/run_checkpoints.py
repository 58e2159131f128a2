"""Checkpoints from which runs can resume: `checkpoints/` in a run folder.

Each file (see `psgdsim.checkpoint`) stores each distinct array once. The metadata holds the tree structure.
The rows of steps and evaluations grow with a run, so checkpoints share the rows through links into one `RowFile`.
A checkpoint holds the rows that are not in that file yet, and counts as damaged if the linked rows are.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CheckpointError
from psgdsim.base.io import checkpoint
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.io.row_series import LINK_KEY, RowSeries
from psgdsim.base.io.stored_arrays import StoredArray, to_stored_array
from psgdsim.base.lazy import jax, np
from psgdsim.base.state.containers import with_types_of
from psgdsim.base.state.serialiser import from_outline, to_outline

FOLDER: Final = "checkpoints"

ROW_INDEX: Final = Path(FOLDER, "rows.index")
"""The links to the rows of all processes of a real run, if the checkpoints may lack rows."""

ROW_TAIL: Final = Path(FOLDER, "rows.tail")
"""The rows that have arrived since that index was written."""

EARLIER_KEY: Final = "earlier"
"""The key of the link to the older numbers that a resumed simulation replays."""

LOGS_KEY: Final = "logs"
"""The key, in the first rank's state, of the rows that a simulation has moved to disk, by rank."""

FORMAT: Final = 3
"""The format version of a run's checkpoint."""

_FILE_NAME: Final = re.compile(r"step-(\d+)\.safetensors")


class RunState(NamedTuple):
    """The state needed to resume a run after a step.

    Attributes:
        step: the last step that all ranks finished.
        ranks: the driver and program state of each rank, as a tree (see `base.state.serialiser.to_outline`).
        evals: the rows of all evaluations until then.
    """

    step: int
    ranks: dict[int, Any]
    evals: Sequence[dict[str, Any]]

    @property
    def time(self) -> float:
        """When the last rank ended the step, or the pause after it [s]; recorded only for real runs."""
        return float(max(rank.get("paused_until", rank["log"]["rows"][-1]["time"]) for rank in self.ranks.values()))


class PackedTree(NamedTuple):
    """A tree whose arrays are named by content, so that equal arrays are saved and sent only once.

    Attributes:
        outline: see `base.state.serialiser.to_outline`.
        names: the name of each array of the outline.
        arrays: the arrays by name.
    """

    outline: Any
    names: list[str]
    arrays: Mapping[str, Any]

    def tree(self) -> Any:
        """Return the tree."""
        return from_outline(self.outline, [self.arrays[name] for name in self.names])


def pack(tree: Any) -> PackedTree:
    """Convert a tree's arrays to `StoredArray`; raise `CheckpointError` if the tree cannot be saved."""
    structure, arrays = to_outline(tree)
    distinct = {id(array): array for array in arrays}  # the same array often occurs many times
    named = {array_id: _name_by_digest(to_stored_array("checkpoint", array)) for array_id, array in distinct.items()}
    return PackedTree(
        structure, [named[id(array)].name for array in arrays], {entry.name: entry for entry in named.values()}
    )


def _name_by_digest(array: StoredArray) -> StoredArray:
    if array.name:
        return array
    digest = trees.digest(array.to_numpy())
    return replace(array, name=digest if array.key_kind is None else f"key-{digest}")


def row_file(folder: Path) -> RowFile:
    """Return the file of rows in a run folder."""
    return RowFile(folder / FOLDER / "rows.bin")


def row_tails(folder: Path) -> list[Path]:
    """Return the coordinator's `ROW_TAIL`, and then the tail files that ranks have left."""
    return sorted(folder.glob(f"{ROW_TAIL}*"))


def remove_unused_rows(folder: Path) -> None:
    """Remove an ended run's row file, unless a checkpoint or a rank's last steps may refer to the rows."""
    if not (saved_steps(folder) or any((folder / FOLDER).glob("rank-*"))):
        with contextlib.suppress(OSError):
            for path in (folder / ROW_INDEX, *row_tails(folder), row_file(folder).path):
                path.unlink(missing_ok=True)
            (folder / FOLDER).rmdir()


def save(
    folder: Path, state: RunState, num_kept: int, spared: Collection[int] = (), file: RowFile | None = None
) -> None:
    """Save a checkpoint in a run folder, and remove all but the last `num_kept` (for `spared`, see `prune`).

    Raises:
        CheckpointError: the state cannot be serialized, or the disk is full; earlier checkpoints are kept.
    """
    path = _checkpoint_path(folder, state.step)
    file = file or row_file(folder)
    evals = RowSeries.from_rows(file, state.evals).to_state()
    try:
        file.sync()
    except OSError as error:
        raise CheckpointError(f"{path}: its rows cannot be written: {error.strerror or error}") from None
    write(path, (state.step, state.ranks, evals if LINK_KEY in evals else evals["rows"]))
    prune(folder, state.step, num_kept, {*spared} - {state.step})


def prune(folder: Path, last: int, num_kept: int, spared: Collection[int] = ()) -> None:
    """Remove all but the last `num_kept` checkpoints up to step `last`; `spared` ones stay and do not count."""
    for step in [step for step in saved_steps(folder) if step <= last and step not in spared][:-num_kept]:
        _checkpoint_path(folder, step).unlink(missing_ok=True)


def prune_intact(folder: Path, last: int, num_kept: int, suspects: Collection[int]) -> None:
    """Like `prune`, but spare the damaged `suspects`, so that `num_kept` intact checkpoints stay."""
    prune(folder, last, num_kept, [step for step in suspects if not is_intact(folder, step)])


def remove_after(folder: Path, last: int, spared: Collection[int] = ()) -> None:
    """Remove the checkpoints after step `last`, except the `spared` ones."""
    for step in saved_steps(folder):
        if step > last and step not in spared:
            _checkpoint_path(folder, step).unlink(missing_ok=True)


def write(path: Path, tree: Any) -> None:
    """Write a tree to a file (see `base.state.serialiser.to_outline` for the types), or raise `CheckpointError`."""
    packed = pack(tree)
    try:
        path.parent.mkdir(exist_ok=True)
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be written: {error.strerror or error}") from None
    checkpoint.save(path, packed.arrays, _file_metadata(packed))


def dumps(tree: Any) -> bytes:
    """Return the content of the file that `write` would make."""
    packed = pack(tree)
    return checkpoint.dumps("checkpoint", packed.arrays, _file_metadata(packed))


def _file_metadata(packed: PackedTree) -> dict[str, str]:
    return {"run": msgspec.json.encode([packed.outline, packed.names]).decode(), "run format": str(FORMAT)}


def loads(name: object, data: bytes) -> Any:
    """Return the tree that `dumps` was given, with `name` in error messages.

    Raises:
        CheckpointError: the data is damaged.
    """
    return _unpack_tree(name, *checkpoint.loads(str(name), data))


def _unpack_tree(name: object, arrays: Mapping[str, Any], metadata: Mapping[str, str]) -> Any:
    if metadata.get("run format") not in [str(number) for number in range(1, FORMAT + 1)]:
        version = metadata.get("run format", "no run at all")
        raise CheckpointError(
            f"{name}: expected a run in format 1 to {FORMAT}; got {version}: use the psgdsim that wrote it"
        )
    try:
        structure, names = msgspec.json.decode(metadata["run"])
        return PackedTree(structure, names, arrays).tree()
    except (KeyError, TypeError, ValueError, msgspec.MsgspecError) as error:
        raise CheckpointError(f"{name}: expected the checkpoint of a run: {error!r:.80}") from None


def load_arrays(tree: Any) -> Any:
    """Return a tree with the value of each `StoredArray`, and with plain tuples for named ones."""
    structure, arrays = to_outline(tree)
    distinct = {id(array): array for array in arrays if isinstance(array, StoredArray)}
    values = {array_id: array.value() for array_id, array in distinct.items()}
    return from_outline(structure, [values.get(id(array), array) for array in arrays])


def to_program_state(saved: Any, like: Any) -> Any:
    """Convert a loaded state back to the program's types, using the initial state `like` as the template."""
    structure, arrays = to_outline(saved)
    return with_types_of(from_outline(structure, list(map(_to_program_array, arrays))), like)


def _to_program_array(array: Any) -> Any:
    """Convert to a jax array, unless the dtype would narrow: a program's numpy array may have 64 bits."""
    is_wide = isinstance(array, np.ndarray) and jax.dtypes.canonicalize_dtype(array.dtype) != array.dtype
    return array if is_wide else jax.device_put(array)  # on a CPU, in the same memory


def load(folder: Path, step: int) -> RunState:
    """Load the state of a run after a step.

    Raises:
        CheckpointError: the file cannot be read, or is damaged.
    """
    path = _checkpoint_path(folder, step)
    return _state_with_rows(folder, *_unpack_tree(path, *checkpoint.read(path)))


def _state_with_rows(folder: Path, step: int, ranks: dict[int, Any], evals: Any) -> RunState:
    """Return a state with all evaluations; raise `CheckpointError` if any linked rows are damaged."""
    file = row_file(folder)
    for rank in (rank for rank in ranks.values() if isinstance(rank, dict)):
        replayed = rank.get("updates", rank).get(EARLIER_KEY, {})
        for log in (rank.get("log", {}), replayed, *rank.get(LOGS_KEY, {}).values()):
            if LINK_KEY in log:
                RowSeries.from_state(file, log)
    return RunState(step, ranks, RowSeries.from_state(file, evals) if isinstance(evals, dict) else evals)


def read_lazily(path: Path) -> Any:
    """Return the tree in a file, whose arrays stay there as `StoredArray`; raise `CheckpointError` as `load` does."""
    return _unpack_tree(path, *checkpoint.read_lazily(path))


def load_lazily(folder: Path, step: int) -> RunState:
    """Like `load`, but leave the arrays in the file."""
    return _state_with_rows(folder, *read_lazily(_checkpoint_path(folder, step)))


def is_intact(folder: Path, step: int) -> bool:
    """Whether the checkpoint of a step can be loaded."""
    try:
        load_lazily(folder, step)
    except CheckpointError:
        return False
    return True


def saved_steps(folder: Path) -> list[int]:
    """Return the steps after which a run was saved, ascending."""
    names = [_FILE_NAME.fullmatch(path.name) for path in (folder / FOLDER).glob("step-*")]
    return sorted(int(name[1]) for name in names if name)


def _checkpoint_path(folder: Path, step: int) -> Path:
    return folder / FOLDER / f"step-{step}.safetensors"
