"""The states that ranks save on their own when a run is interrupted, and the checkpoint built from them.

Without the coordinator, ranks cannot agree on a step. So each saves its last few steps, and a resumed run starts from
the latest step that all ranks have.
"""

from __future__ import annotations

import contextlib
import copy
import os
import time
from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base import trees
from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.atomic import write_whole
from psgdsim.base.io.treedef import filled, outline
from psgdsim.base.log import logger
from psgdsim.base.types import Personal
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import RankLog, plain_rows
from psgdsim.real.launchers import lifetime

MAX_STEPS: Final = 32
MAX_NBYTES: Final = 2**24
"""A rank holds more than two steps only if they fit into this: ranks that seldom talk may be further apart [byte]."""


class LastSteps:
    """The last states of one rank; arrays are immutable, so no copy is needed.

    Args:
        run_id: tells this attempt from others in the same folder.
        num_ranks: how many ranks a checkpoint has; None if any of them suffice.
        log: the rank's.

    Attributes:
        evals: the rows of the evaluations that this rank has made.
    """

    def __init__(self, folder: Path, run_id: str, num_ranks: int | None, log: RankLog) -> None:
        self._folder, self._run_id, self._num_ranks, self._log = folder, run_id, num_ranks, log
        self._held: deque[tuple[int, Any]] = deque()
        self.evals: list[dict[str, Any]] = []

    def hold(self, step: int, state: Any, personal: Personal | None = None) -> None:
        """Keep the rank's state and its copies of local parameters after a step, and drop the oldest one."""
        plain, leaves = outline(state)  # the program may change its containers
        if not self._held:
            fitting = MAX_NBYTES // max(1, sum(leaf.size * leaf.dtype.itemsize for leaf in leaves))
            self._held = deque(maxlen=1 if self._num_ranks == 1 else min(max(2, fitting), MAX_STEPS))
        counts = copy.copy(self._log)
        counts.rows = []  # they are saved once for all steps
        more = {"personal": personal} if personal else {}
        self._held.append((step, (plain, leaves, counts.snapshot(trees.numbers), self._log.rows[-1], more)))

    @contextlib.asynccontextmanager
    async def guarded(self) -> AsyncIterator[None]:
        """Save if a block is interrupted: by an error, by cancellation, or by the end of the process."""
        import fcntl  # not on Windows, where this module is still imported

        with _opened(self._folder) as handle:
            with contextlib.suppress(OSError):  # not every file system has locks
                fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
            async with lifetime.last_will(self._save):
                yield

    def _save(self) -> None:
        if not self._held:
            return
        steps = {
            step: {"state": filled(plain, leaves), "log": {**counts, "rows": plain_rows([row], trees.numbers)}} | more
            for step, (plain, leaves, counts, row, more) in self._held
        }
        who = {"run_id": self._run_id, "rank": self._log.rank, "num_ranks": self._num_ranks}
        content = {**who, "steps": steps, "rows": plain_rows(self._log.rows, trees.numbers), "evals": self.evals}
        path = self._folder / run_checkpoints.FOLDER / f"rank-{self._log.rank}.safetensors"
        with contextlib.suppress(OSError, CheckpointError):  # must not hide why the run ends; checkpoints remain
            path.parent.mkdir(exist_ok=True)
            write_whole(path, lambda file: file.write(run_checkpoints.dumps(content)))


def gather(folder: Path, before: RunState | None) -> tuple[RunState | None, int]:
    """Make a checkpoint of what the ranks have saved, if all have a step after the last one; remove their files.

    Args:
        folder: the run folder.
        before: its last checkpoint, if any.

    Returns:
        The last checkpoint now, and the last step that any of these ranks has ended, or 0.
    """
    _wait_for_ranks(folder)
    paths, ranks = sorted((folder / run_checkpoints.FOLDER).glob("rank-*.safetensors")), []
    for path in paths:
        try:
            ranks.append(run_checkpoints.read(path))
        except CheckpointError as error:
            logger.info(f"{error}; the last checkpoint is used")
    ranks = [rank for rank in ranks if rank["num_ranks"] is not None or rank["steps"]]  # without waiting workers
    state, step = before, _last_of_all(ranks)
    since, evals = (0, []) if before is None else (before.step, before.evals)
    if step > since:
        first = 0 if before is None else since + 1
        evals = evals + [row for rank in ranks for row in rank["evals"] if first <= row["step"] <= step]
        state = RunState(step, {rank["rank"]: _as_after(step, rank) for rank in ranks}, evals)
        run_checkpoints.save(folder, state, len(run_checkpoints.saved_steps(folder)) + 1)
    for path in paths:
        path.unlink()
    return state, max((step for rank in ranks for step in rank["steps"]), default=0)


def _last_of_all(ranks: Sequence[Any]) -> int:
    """Return the last step that all ranks of one attempt have saved; 0 if there is none."""
    if len({rank["run_id"] for rank in ranks}) != 1 or ranks[0]["num_ranks"] not in (len(ranks), None):
        return 0
    return int(max(set.intersection(*(set(rank["steps"]) for rank in ranks)), default=0))


def _as_after(step: int, rank: Any) -> dict[str, Any]:
    """Return the state that a rank would have sent to the coordinator after a step."""
    held = rank["steps"][step]
    rows = [row for row in rank["rows"] if row["step"] < step] + held["log"]["rows"]
    return {"step": step, **held, "log": {**held["log"], "rows": rows}}


def _wait_for_ranks(folder: Path) -> None:
    """Wait for ranks that are still saving."""
    import fcntl

    end = time.monotonic() + lifetime.LAST_WILL_TIMEOUT
    with contextlib.suppress(OSError), _opened(folder) as handle:
        while time.monotonic() < end:
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            time.sleep(0.05)


@contextlib.contextmanager
def _opened(folder: Path) -> Iterator[int]:
    handle = os.open(folder, os.O_RDONLY)
    try:
        yield handle
    finally:
        os.close(handle)
