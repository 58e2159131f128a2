"""Restarts from the last checkpoint, after a loss that the strategy does not survive.

All processes are replaced. The new processes wait until enough ranks are up, read the checkpoint, and begin the
programs as in a resumed real run. The clock continues, but the results of the steps after the checkpoint are dropped.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from psgdsim.base.errors import PeerLost, RankFailed
from psgdsim.base.types import PyTree
from psgdsim.core.trace import READ_EVENT, RankLog
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.elastic import ElasticMembership
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.recovery.restart_policy import RankSet, WaitOutcome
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
    """

    def __init__(self, run: _RestartContext) -> None:
        self._policy = run.saving.policy
        self.records = self._policy.records
        self.is_out_of_time = False
        self._run = run
        self._env = run.env
        self._cause: _RestartCause | None = None  # from a fatal loss until the programs begin again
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
        return self.is_pending or self._policy.can_restart(self._env.now)

    def num_final_rows(self, log: RankLog) -> int:
        """Return how many of the rows in a log no restart will drop or continue from."""
        run = self._run
        rows = log.rows
        is_rewound = run.experiment.strategy.is_lock_step or log.rank in run.experiment.counting_ranks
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
        self.request_ready_check()
        for time in self._policy.decision_times(self._env.now, run.members.join_times):
            self._env.call_first_at(time, self.request_ready_check)

    def _record_stop(self) -> None:
        run = self._run
        last_rows = [row for node in run.nodes for row in node.log.rows[-1:]]
        self._policy.record_stop(self._env.now, run.experiment.num_steps(last_rows))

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
        up = {node.rank for node in run.nodes if node.is_up}
        returning = {node.rank for node in run.nodes if node.is_returning}
        ready = run.members.eligible(up, self._env.now)
        possible = run.members.eligible(up | returning)
        outcome = self._policy.decide(self._env.now, self._rank_set(ready), self._rank_set(possible))
        self._is_waiting = outcome is WaitOutcome.WAIT
        if outcome is WaitOutcome.OUT_OF_TIME:
            self.is_out_of_time = True
            end_at_checkpoint(run, run.saving.last)
        elif outcome is WaitOutcome.RESUME:
            self._resume_training(ready)
        elif isinstance(outcome, str):
            self._give_up(outcome)

    def _rank_set(self, ranks: set[int]) -> RankSet:
        return RankSet(ranks, self._run.members.are_enough(ranks, self._num_left))

    def _give_up(self, reason: str) -> None:
        assert self._cause is not None
        self._cause.error.add_note(reason)
        self._run.failure.fail_rank(self._cause.rank, self._cause.error)

    def _resume_training(self, ranks: set[int]) -> None:
        run = self._run
        nbytes = max((shard.nbytes for shard in run.saving.last.ranks.values()), default=0)
        seconds = self._policy.resume(self._env.now, nbytes)
        self._cause = None
        self._has_loss = len(ranks) < len(run.nodes)
        run.saving.forget_incomplete()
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
