"""The states that ranks save independently when a run is interrupted, and the resulting checkpoint.

Without the coordinator, ranks cannot agree on a step. So each rank saves the last few steps, and a resumed run starts
from the latest step that all ranks have. An elastic run can resume from any single worker's state.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.row_file import Row, RowLink
from psgdsim.base.io.row_series import LINK_KEY, RowSeries, series_state
from psgdsim.base.output.log import logger, warn
from psgdsim.base.state.serialiser import from_outline, to_outline
from psgdsim.base.system import lifetime
from psgdsim.base.system.locks import folder_lock
from psgdsim.base.types import PersonalParams
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import RankLog, plain_rows
from psgdsim.real.row_index import last_step_with_all_rows

MAX_STEPS: Final = 32
MAX_NBYTES: Final = 2**24
"""The size limit for holding more than two steps: ranks that seldom talk may be further apart [byte]."""

LARGE_NBYTES: Final = 2**27
"""Above this size a rank keeps no state that it can do without [byte]."""


def total_nbytes(arrays: Iterable[Any]) -> int:
    """Return the total size of the arrays [byte]."""
    return sum(array.size * array.dtype.itemsize for array in arrays if hasattr(array, "dtype"))


class _HeldStep(NamedTuple):
    """A rank's state after a step, as its structure and leaves, with the log's counters and row of that step."""

    step: int
    structure: Any
    leaves: list[Any]
    counts: dict[str, Any]
    row: Row
    personal: PersonalParams | None

    @property
    def nbytes(self) -> int:
        """The size of the state, and at least 1 [byte]."""
        return max(1, total_nbytes(self.leaves))

    def content(self) -> dict[str, Any]:
        """Return the step's entry in the rank's file."""
        log = {**self.counts, "rows": plain_rows([self.row], trees.to_host)}
        personal = {"personal": self.personal} if self.personal else {}
        return {"state": from_outline(self.structure, self.leaves), "log": log, **personal}


class RecentStates:
    """The last states of one rank; arrays are immutable, so no copy is needed.

    Args:
        folder: the run folder; None if this rank cannot or should not write there.
        run_id: distinguishes this attempt from others in the same folder.
        num_ranks: how many ranks a checkpoint has; None if any ranks suffice.
        log: the rank's log.
        is_only_last: whether one step is enough.

    Attributes:
        evals: this rank's evaluation rows that may be missing from a checkpoint.
        folder: the run folder, or None.
    """

    def __init__(
        self, folder: Path | None, run_id: str, num_ranks: int | None, log: RankLog, *, is_only_last: bool = False
    ) -> None:
        self.folder = folder
        self._run_id = run_id
        self._num_ranks = num_ranks
        self._log = log
        self._keeps_only_last = is_only_last or num_ranks == 1
        self._states: deque[_HeldStep] = deque()
        self._awaiting_evaluation: _HeldStep | None = None
        self._last_ended_step = 0
        self._rows: tuple[RowLink, list[Row]] = RowLink(), []  # one attribute, because another thread reads both
        self.evals: list[dict[str, Any]] = []

    def hold(
        self, step: int, state: Any, personal: PersonalParams | None = None, first_unevaluated_step: float = math.inf
    ) -> None:
        """Keep the rank's state and copies of local parameters after a step, and drop the oldest state.

        A run that resumed from `first_unevaluated_step` or later would lack an evaluation, so such a step is not saved.
        One of them is set aside until its evaluations are done, because they may never catch up with the training.
        """
        structure, leaves = to_outline(state)  # the program may change its containers
        log = self._log.as_saved()
        self._rows = log.stored, log.rows
        self._last_ended_step = step
        held = _HeldStep(step, structure, leaves, {**log.counters(), "num_rows": log.num_rows}, log.rows[-1], personal)
        if not self._states:
            self._states = deque(maxlen=self._num_steps(held.nbytes))

        earlier = self._awaiting_evaluation
        if earlier is not None and earlier.step < first_unevaluated_step:
            self._states.append(earlier)
            self._awaiting_evaluation = None

        if step < first_unevaluated_step:
            self._states.append(held)
        elif self._awaiting_evaluation is None and held.nbytes <= LARGE_NBYTES:
            self._awaiting_evaluation = held

    def _num_steps(self, nbytes: int) -> int:
        """Return how many states of this size to hold."""
        resumes_from_any_rank = self._num_ranks is None
        if self._keeps_only_last or (resumes_from_any_rank and nbytes > LARGE_NBYTES):
            return 1
        return min(max(2, MAX_NBYTES // nbytes), MAX_STEPS)

    def save(self) -> None:
        """Write the held states to the rank's file, if the rank has a folder."""
        with contextlib.suppress(CheckpointError):  # must not hide why the run ends; checkpoints remain
            if self.folder is not None and (content := self.file_content()):
                write_rank_file(self.folder, self._log.rank, content)

    def file_content(self, num: int = MAX_STEPS) -> dict[str, Any]:
        """Return the content of the rank's file, with the last `num` steps; empty before the first step."""
        if not self._states:
            return {}
        steps = {held.step: held.content() for held in list(self._states)[-num:]}
        identity = {"run_id": self._run_id, "rank": self._log.rank, "num_ranks": self._num_ranks}
        link, rows = self._rows
        results = {**series_state(link, plain_rows(rows, trees.to_host)), "evals": self.evals}
        return {**identity, "steps": steps, "last_ended_step": self._last_ended_step, **results}


@contextlib.asynccontextmanager
async def saving_on_exit(
    folder: Path | None, save: Callable[[], None] | None, on_notice: Callable[[], None] | None = None
) -> AsyncIterator[None]:
    """Save if a block is interrupted: by an error, by cancellation, or by the end of the process.

    A resume of the run folder waits for that. See `lifetime.save_on_termination` for `on_notice`.
    """
    with contextlib.nullcontext() if folder is None else folder_lock(folder, is_shared=True):
        async with lifetime.save_on_termination(save, on_notice):
            yield


def write_rank_file(folder: Path, rank: int, content: Any) -> None:
    """Write a `RecentStates.file_content` to a run folder, or raise `CheckpointError`."""
    run_checkpoints.write(folder / run_checkpoints.FOLDER / f"rank-{rank}.safetensors", content)


def rank_files(folder: Path) -> list[Path]:
    """Return the files that ranks have saved in a run folder, the newest last."""
    return sorted((folder / run_checkpoints.FOLDER).glob("rank-*.safetensors"), key=lambda path: path.stat().st_mtime)


def merge_into_checkpoint(
    folder: Path, previous: RunState | None, evals: Sequence[dict[str, Any]] | None = None
) -> tuple[RunState | None, int]:
    """Merge the ranks' saved states into a checkpoint, if newer than the last checkpoint.

    A rank's file is removed only once superseded by a checkpoint.

    Args:
        folder: the run folder.
        previous: the run's last checkpoint, if any.
        evals: the rows of all evaluations, if known to the coordinator, which has then already waited for the ranks.

    Returns:
        The last checkpoint now, and the last step that any rank of the latest attempt has ended, or 0.
    """
    if evals is None:
        _wait_for_ranks(folder)
    saved: dict[Path, Any] = {}
    for path in rank_files(folder):
        try:
            content = run_checkpoints.read_lazily(path)
            RowSeries.from_state(run_checkpoints.row_file(folder), content)  # a power loss may have taken its rows
            saved[path] = content
        except CheckpointError as error:
            logger.info(f"{error}; it is not used")
    attempts = [[rank for rank in saved.values() if rank["run_id"] == other["run_id"]] for other in saved.values()]
    step, ranks = max(map(_resumable_step, attempts), key=lambda pair: pair[0], default=(0, []))
    state, since = previous, 0 if previous is None else previous.step
    if evals is None and step > since and ranks[0]["num_ranks"] is not None:
        step = _step_with_all_rows(folder, ranks, since)
    merged = {rank["rank"] for rank in ranks} if step > since else set()
    if merged:
        if evals is None:
            attempt = [rank for rank in saved.values() if rank["run_id"] == ranks[0]["run_id"]]
            evals = sorted((row for rank in attempt for row in rank["evals"]), key=lambda row: row["step"])
        eval_rows = RowSeries.from_rows(run_checkpoints.row_file(folder), () if previous is None else previous.evals)
        first = eval_rows[-1]["step"] + 1 if eval_rows else 0
        eval_rows.extend(row for row in evals if first <= row["step"] <= step)
        states = {rank["rank"]: _state_after_step(step, rank) for rank in sorted(ranks, key=lambda rank: rank["rank"])}
        checkpoint = RunState(step, states, eval_rows)
        run_checkpoints.save(folder, checkpoint, len(run_checkpoints.saved_steps(folder)) + 1)
        state = run_checkpoints.load_lazily(folder, step)  # the arrays of `checkpoint` are in the ranks' files
    for path, rank in saved.items():
        if rank["rank"] in merged or _last_step(rank) <= max(step, since):
            path.unlink()
    return state, max(map(_last_ended_step, attempts[-1])) if attempts else 0


def _last_step(rank: Any) -> int:
    return int(max(rank["steps"], default=0))


def _last_ended_step(rank: Any) -> int:
    """Return the last step that a rank has ended, even if it could not save that step."""
    return int(rank.get("last_ended_step", _last_step(rank)))


def _resumable_step(ranks: Sequence[Any]) -> tuple[int, Sequence[Any]]:
    """Return the last step from which one attempt can resume, or 0, and the ranks that saved that step."""
    if ranks[0]["num_ranks"] is None:
        ranks = _last_view_members(ranks)
    elif ranks[0]["num_ranks"] != len(ranks):
        return 0, []
    return max(_common_steps(ranks), default=0), ranks


def _common_steps(ranks: Sequence[Any]) -> set[int]:
    return set.intersection(*(set(rank["steps"]) for rank in ranks))


def _step_with_all_rows(folder: Path, ranks: Sequence[Any], since: int) -> int:
    """Return the latest saved step for which a server's workers have their rows too; `since` is the last checkpoint.

    Training is worth more than rows, so the run does not go back to an older checkpoint to get complete rows.
    """
    steps = _common_steps(ranks)
    complete = max(since, last_step_with_all_rows(folder, [rank["rank"] for rank in ranks]))
    if complete == since or complete >= min(steps):
        return max(step for step in (since, *steps) if step <= complete)
    warn(
        "missing-results",
        f"steps.csv has no rows for the server's steps {complete + 1} to {max(steps)} from workers that could not "
        "write to the run folder, because the coordinator had already ended",
    )
    return max(steps)


def _last_view_members(ranks: Sequence[Any]) -> list[Any]:
    """Return the most advanced elastic worker, and the members of that worker's view with a step in common."""
    front, *others = sorted(ranks, key=_last_step, reverse=True)
    chosen, common = [front], set(front["steps"])
    for rank in others:
        if (shared := common & rank["steps"].keys()) and rank["rank"] in front["steps"][_last_step(front)]["state"][0]:
            chosen, common = [*chosen, rank], shared
    return chosen


def _state_after_step(step: int, rank: Any) -> dict[str, Any]:
    """Return the state that a rank would have sent to the coordinator after a step."""
    snapshot = rank["steps"][step]
    rows = [row for row in rank["rows"] if row["step"] < step] + snapshot["log"]["rows"]
    log = dict(snapshot["log"])
    link = RowLink(*rank.get(LINK_KEY, ()))._replace(num_rows=log.pop("num_rows", len(rows)) - len(rows))
    return {"step": step, **snapshot, "log": log | series_state(link, rows)}


def _wait_for_ranks(folder: Path) -> None:
    """Wait for ranks that are still saving."""
    end = time.perf_counter() + lifetime.FINAL_SAVE_TIMEOUT
    while time.perf_counter() < end:
        with folder_lock(folder) as is_ours:
            if is_ours is not False:
                return
        time.sleep(0.05)
