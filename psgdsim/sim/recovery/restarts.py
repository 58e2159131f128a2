"""Restarts from the last checkpoint, after a loss that the strategy does not survive.

All processes are replaced. The new processes wait until enough ranks are up, read the checkpoint, and begin the
programs as in a resumed real run. The clock continues, but the results of the steps after the checkpoint are dropped.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from psgdsim.base.errors import PeerLost, RankFailed
from psgdsim.base.types import PyTree
from psgdsim.core.trace import READ_EVENT
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.elastic import ElasticMembership
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.rank import BaseSimNode
from psgdsim.sim.recovery.restart_log import RestartLog, absence_known_at
from psgdsim.sim.recovery.rewinding import RewindContext, end_at_checkpoint, reconnect, rewind
from psgdsim.sim.recovery.saving import SimCheckpointer


class ProgramStart(NamedTuple):
    """The step after which a program begins, and the result of `Node.restore` (None for the initial state)."""

    step: int = 0
    state: PyTree = None


class _RestartCause(NamedTuple):
    """The loss that has stopped training, and the reporting rank."""

    rank: int
    error: BaseException


class _RestartContext(RewindContext, Protocol):
    saving: SimCheckpointer


class RestartManager:
    """The restarts of one run.

    Attributes:
        records: the restarts so far.
        is_out_of_time: whether `max_time` has ended the run during a wait for workers.
        absence_known_at: up to this time a restart needs no `checkpoint`, because the run waits for workers that never
            began.
    """

    def __init__(self, run: _RestartContext) -> None:
        self._log = RestartLog(run.experiment)
        self.records = self._log.records
        self.is_out_of_time = False
        self._run = run
        self._env = run.env
        self._max_time = run.experiment.task.schedule.max_time
        self._cause: _RestartCause | None = None  # from a fatal loss until the programs begin again
        self.absence_known_at = absence_known_at(run.experiment)
        self._is_waiting = False
        self._has_loss = False
        self._num_left = 0  # the ranks that were up when training stopped
        self._ready = run.env.event()

    @property
    def is_pending(self) -> bool:
        """Whether training has stopped for a restart."""
        return self._cause is not None and not self.is_out_of_time

    @property
    def _can_restart(self) -> bool:
        if self._run.experiment.may_restart:
            return self._run.saving.has_states
        if self.absence_known_at is None:
            return False
        return self.is_pending or self._env.now <= self.absence_known_at

    def num_final_rows(self, node: BaseSimNode) -> int:
        """Return how many of the rows in a node's log no restart will drop or continue from."""
        run = self._run
        rows = node.log.rows
        is_rewound = run.experiment.strategy.is_lock_step or node.ranks[0] in run.experiment.counting_ranks
        if not (self._can_restart and is_rewound):
            return len(rows)
        return next((index for index in reversed(range(len(rows))) if rows[index]["step"] <= run.saving.last.step), 0)

    def on_crash(self, node: RankProcess) -> None:
        """Restart at once if the strategy needs all ranks; otherwise the programs decide whether to continue."""
        self._has_loss = True
        if not self._run.experiment.strategy.recovery.tolerates_loss:
            self.try_restart(node.rank, node.loss())
        self.request_ready_check()

    def try_restart(self, rank: int, error: BaseException) -> bool:
        """Begin a restart if one can recover from the error; return whether a restart handles the error."""
        is_loss = self._has_loss and isinstance(error, PeerLost | RankFailed)
        if not (is_loss and self._can_restart) or self._run.members.has_timed_out:
            return False
        if self._cause is None:
            self._cause = _RestartCause(rank, error)
            self._env.call_soon(self._stop_all)  # a program may be running now, and further faults may begin now
        return True

    def _stop_all(self) -> None:
        run = self._run
        self._record_stop()
        survivors = [node for node in run.nodes if node.is_up]
        self._num_left = len(survivors)
        for node in survivors:
            run.faults.relaunch(node.rank)
        rewind(run, run.saving.last)
        self._is_waiting = True
        if reason := self._log.no_progress_reason():
            self._give_up(reason)
            return
        self.request_ready_check()
        # At these times the wait may end although no rank comes or goes.
        for time in (self._max_time, *run.members.join_times):
            if time is not None and time > self._env.now:
                self._env.call_first_at(time, self.request_ready_check)

    def _record_stop(self) -> None:
        run = self._run
        last_rows = [row for node in run.nodes for row in node.log.rows[-1:]]
        self._log.record_stop(
            self._env.now, run.saving.last.step, run.experiment.num_steps(last_rows), run.saving.saved_at
        )

    # --- the wait for workers ---------------------------------------------------------------------------------

    def request_ready_check(self) -> None:
        """Schedule a check of the wait for workers, after all joins and crashes at the current time."""
        if self._is_waiting:
            self._env.call_soon(self._check_ready)

    def _check_ready(self) -> None:
        """End the wait if enough workers are up, if `max_time` has passed, or if too few can ever return."""
        if not self._is_waiting:
            return
        run = self._run
        all_ranks = set(range(len(run.nodes)))
        up = {node.rank for node in run.nodes if node.is_up}
        returning = {node.rank for node in run.nodes if node.is_returning}
        ready = run.members.eligible(up, self._env.now)
        possible = run.members.eligible(up | returning)
        may_suffice = run.members.are_enough(possible, self._num_left)
        is_late = self._max_time is not None and self._env.now >= self._max_time
        if is_late and run.saving.last.ranks:
            self._end_wait()
            self.is_out_of_time = True
            end_at_checkpoint(run, run.saving.last)
        elif run.members.are_enough(ready, self._num_left):
            self._resume_training(ready)
        elif reason := self._log.give_up_reason(
            self._env.now, all_ranks - ready, all_ranks - possible, may_suffice=may_suffice
        ):
            self._give_up(reason)

    def _end_wait(self, reading_seconds: float = 0.0) -> None:
        self._is_waiting = False
        self._log.end_wait(self._env.now, reading_seconds)

    def _give_up(self, reason: str) -> None:
        assert self._cause is not None
        self._end_wait()
        self._cause.error.add_note(reason)
        self._run.failure.fail_rank(self._cause.rank, self._cause.error)

    def _resume_training(self, ranks: set[int]) -> None:
        run = self._run
        seconds = run.saving.reading_seconds()
        self._end_wait(seconds)
        self._cause = None
        self._has_loss = len(ranks) < len(run.nodes)
        run.saving.restart_interval(self._env.now + seconds)
        reconnect(run, ranks)
        ready = self._ready
        self._ready = self._env.event()
        ready.succeed((run.saving.last, ranks, seconds))

    async def wait_for_start(self, node: RankProcess) -> ProgramStart:
        """Wait until a new process may start, and return the program's step and state."""
        if self._cause is None:
            return ProgramStart()
        checkpoint, ranks, seconds = await wait(self._ready)
        if node.rank not in ranks or not checkpoint.ranks:
            return ProgramStart()
        await node.pause(seconds, READ_EVENT)
        members = self._run.members
        source = node.rank
        if isinstance(members, ElasticMembership):
            source = members.checkpoint_source(node.rank, checkpoint.ranks)
        if source in checkpoint.ranks:
            return ProgramStart(checkpoint.step, checkpoint.ranks[source].state)
        return ProgramStart(checkpoint.step)
