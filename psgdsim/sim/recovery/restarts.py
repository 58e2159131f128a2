"""Restarts from the last checkpoint, after a loss that the strategy does not survive.

All processes are replaced. The new ones wait until enough of them are there, read the checkpoint, and begin their
programs as in a resumed real run. The clock continues, but the results of the steps after the checkpoint are dropped.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from psgdsim.base.errors import PeerLost, RankFailed
from psgdsim.base.types import PyTree
from psgdsim.core.trace import READING
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.elastic import ElasticMembers
from psgdsim.sim.ranks.process import Process
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.recovery.restart_log import RestartLog, start_known_at
from psgdsim.sim.recovery.rewinding import Rewound, end_with, reconnect, rewind
from psgdsim.sim.recovery.saving import Saving


class Beginning(NamedTuple):
    """The step after which a program begins, and the result of its `Node.restore`; None for its initial state."""

    step: int = 0
    state: PyTree = None


class _Cause(NamedTuple):
    """The loss that has stopped training, and the rank that has reported it."""

    rank: int
    error: BaseException


class _Run(Rewound, Protocol):
    saving: Saving


class Restarts:
    """The restarts of one run.

    Attributes:
        done: the restarts so far.
        has_run_out: whether `max_time` has ended the run during a wait for workers.
        start_known_at: up to this time a restart needs no `checkpoint`, because it waits for workers that never began.
    """

    def __init__(self, run: _Run) -> None:
        self._log = RestartLog(run.experiment)
        self.done = self._log.done
        self.has_run_out = False
        self._run = run
        self._env = run.env
        self._max_time = run.experiment.task.schedule.max_time
        self._cause: _Cause | None = None  # from a fatal loss until the programs begin again
        self.start_known_at = start_known_at(run.experiment)
        self._is_waiting = False
        self._has_loss = False
        self._num_left = 0  # the ranks that were up when training stopped
        self._ready = run.env.event()

    @property
    def is_pending(self) -> bool:
        """Whether training has stopped for a restart."""
        return self._cause is not None and not self.has_run_out

    @property
    def _is_possible(self) -> bool:
        experiment = self._run.experiment
        if experiment.may_restart:
            return self._run.saving.has_states
        if self.start_known_at is None:
            return False
        return self.is_pending or self._env.now <= self.start_known_at

    def num_lasting_rows(self, node: Rank) -> int:
        """Return how many of the rows in a node's log no restart will drop or continue from."""
        run = self._run
        rows = node.log.rows
        is_rewound = run.experiment.strategy.is_lock_step or node.ranks[0] in run.experiment.counting_ranks
        if not (self._is_possible and is_rewound):
            return len(rows)
        return next((place for place in reversed(range(len(rows))) if rows[place]["step"] <= run.saving.last.step), 0)

    def on_crash(self, node: Process) -> None:
        """Restart at once if the strategy needs all ranks; otherwise its programs decide whether to continue."""
        self._has_loss = True
        if not self._run.experiment.strategy.recovery.tolerates_loss:
            self.take(node.rank, node.loss())
        self.look()

    def take(self, rank: int, error: BaseException) -> bool:
        """Begin a restart if one can recover from the error; return whether a restart handles the error."""
        is_loss = self._has_loss and isinstance(error, PeerLost | RankFailed)
        if not (is_loss and self._is_possible) or self._run.members.has_timed_out:
            return False
        if self._cause is None:
            self._cause = _Cause(rank, error)
            self._env.soon(self._stop_all)  # a program may be running now, and further faults may begin now
        return True

    def _stop_all(self) -> None:
        run = self._run
        self._record_stop()
        left = [node for node in run.nodes if node.is_up]
        self._num_left = len(left)
        for node in left:
            run.faults.relaunch(node.rank)
        rewind(run, run.saving.last)
        self._is_waiting = True
        if why := self._log.futility():
            self._give_up(why)
            return
        self.look()
        # At these times the wait may end although no rank comes or goes.
        for time in (self._max_time, *run.members.join_times):
            if time is not None and time > self._env.now:
                self._env.at_written(time, self.look)

    def _record_stop(self) -> None:
        run = self._run
        last_rows = [row for node in run.nodes for row in node.log.rows[-1:]]
        self._log.stop(self._env.now, run.saving.last.step, run.experiment.num_steps(last_rows), run.saving.since)

    # --- the wait for workers ---------------------------------------------------------------------------------

    def look(self) -> None:
        """Schedule a check of the wait for workers, after all joins and crashes at the current time."""
        if self._is_waiting:
            self._env.soon(self._decide)

    def _decide(self) -> None:
        """End the wait if enough workers are up, if `max_time` has passed, or if too few can ever return."""
        if not self._is_waiting:
            return
        run = self._run
        everyone = set(range(len(run.nodes)))
        up = {node.rank for node in run.nodes if node.is_up}
        returning = {node.rank for node in run.nodes if node.is_returning}
        ready = run.members.eligible(up, self._env.now)
        possible = run.members.eligible(up | returning)
        may_suffice = run.members.are_enough(possible, self._num_left)
        is_late = self._max_time is not None and self._env.now >= self._max_time
        if is_late and run.saving.last.ranks:
            self._end_wait()
            self.has_run_out = True
            end_with(run, run.saving.last)
        elif run.members.are_enough(ready, self._num_left):
            self._begin(ready)
        elif why := self._log.hopelessness(
            self._env.now, everyone - ready, everyone - possible, may_suffice=may_suffice
        ):
            self._give_up(why)

    def _end_wait(self, reading_seconds: float = 0.0) -> None:
        self._is_waiting = False
        self._log.end_wait(self._env.now, reading_seconds)

    def _give_up(self, why: str) -> None:
        assert self._cause is not None
        self._end_wait()
        self._cause.error.add_note(why)
        self._run.failure.blame(self._cause.rank, self._cause.error)

    def _begin(self, ranks: set[int]) -> None:
        run = self._run
        seconds = run.saving.reading_seconds()
        self._end_wait(seconds)
        self._cause = None
        self._has_loss = len(ranks) < len(run.nodes)
        run.saving.begin(self._env.now + seconds)
        reconnect(run, ranks)
        ready = self._ready
        self._ready = self._env.event()
        ready.succeed((run.saving.last, ranks, seconds))

    async def beginning(self, node: Process) -> Beginning:
        """Wait until a new process may start, and return its program's step and state."""
        if self._cause is None:
            return Beginning()
        checkpoint, ranks, seconds = await wait(self._ready)
        if node.rank not in ranks or not checkpoint.ranks:
            return Beginning()
        await node.pause(seconds, READING)
        members = self._run.members
        source = members.source(node.rank, checkpoint.ranks) if isinstance(members, ElasticMembers) else node.rank
        if source in checkpoint.ranks:
            return Beginning(checkpoint.step, checkpoint.ranks[source].state)
        return Beginning(checkpoint.step)
