"""The life cycle of a simulation's programs: start, end, crash, freeze and restart."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from psgdsim.base.errors import PeerLost, RankFailed
from psgdsim.sim.collectives.dispatcher import CollectiveDispatcher
from psgdsim.sim.ranks.coroutines import CoroutineRunner
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.restarts import RestartManager
from psgdsim.sim.recovery.saving import SimCheckpointer

ProgramFactory = Callable[[Any, int], Coroutine[Any, Any, None]]
"""`(node, first step)` -> the coroutine of a node's program."""


class _SupervisorContext(SimContext, Protocol):
    meetings: CollectiveDispatcher
    saving: SimCheckpointer
    restarts: RestartManager


class ProgramSupervisor:
    """The supervisor that starts, stops and restarts the program of each node.

    Attributes:
        running: each node's latest program, which may have ended.
        awaited: the nodes whose program runs or will run again; the run is over when there are none.
        must_look: whether a check for a deadlock is due.
        unnoticed: the first loss that the strategy cannot survive, but whose rank was back before any peer noticed.
    """

    def __init__(self, run: _SupervisorContext, launch: ProgramFactory) -> None:
        self.running: dict[RankProcess, CoroutineRunner] = {}
        self.awaited: set[RankProcess] = set()
        self.must_look = False
        self.unnoticed: RankFailed | None = None
        self._run = run
        self._launch = launch

    def start_all(self) -> None:
        """Start the program of each node."""
        self.awaited.update(self._run.nodes)
        for node in self._run.nodes:
            self._start(node, self._launch(node, 1))

    def _start(self, node: RankProcess, coroutine: Coroutine[Any, Any, None]) -> None:
        self.running[node] = CoroutineRunner(self._run.env, coroutine, lambda program: self._on_end(node, program))

    def _on_end(self, node: RankProcess, program: CoroutineRunner) -> None:
        run = self._run
        if not node.is_returning:
            self.awaited.discard(node)
        node.end_jobs()
        if program.error is not None:
            self.fail(node.rank, program.error)
        elif not (program.is_cancelled or run.restarts.is_pending):
            run.barrier.record_end(node.rank)
            if node.rank in run.experiment.counting_ranks and self._is_training_over:
                self._forget_absent()

    @property
    def _is_training_over(self) -> bool:
        """Whether the coordinator, or the servers that drive the run, have ended the last step."""
        run = self._run
        return run.members.is_over or (run.experiment.is_server_driven and run.barrier.have_all_ended)

    def _forget_absent(self) -> None:
        """Stop waiting for the ranks that are down."""
        for node in self._run.nodes:
            if node.is_returning:
                node.is_returning = False
                self.awaited.discard(node)

    def stop_all(self) -> None:
        """Cancel all programs for good."""
        for program in self.running.values():
            program.cancel()
        self.awaited.clear()

    def fail(self, rank: int, error: BaseException) -> None:
        """End the run because of an error in a program, unless the run can restart from a checkpoint."""
        run = self._run
        if self._is_late_partition(error):
            self.awaited.clear()
        elif run.barrier.is_over or not run.restarts.try_restart(rank, error):
            run.failure.fail_rank(rank, error)

    def _is_late_partition(self, error: BaseException) -> bool:
        """Return whether an error comes from a partition after the servers already have the final model."""
        run = self._run
        is_cut = isinstance(error, PeerLost) and run.cluster.partitions.has_disconnected
        return is_cut and run.experiment.is_server_driven and run.barrier.has_final_model

    # --- faults -----------------------------------------------------------------------------------------------

    def is_running(self, rank: int) -> bool:
        """Return whether a fault can stop a rank: its program runs, and the final model does not exist yet."""
        if self._run.barrier.has_final_model:
            return False
        return not self.running[self._run.nodes[rank]].is_done

    def crash(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None:
        """Stop a rank's program at once, and report the cause to the peers; the rank may be due back `at_step`."""
        run = self._run
        node = run.nodes[rank]
        run.meetings.fall_back_for_rank(rank)
        node.is_returning = returns
        if returns:
            self.awaited.add(node)
        else:
            self.awaited.discard(node)
        self.running[node].cancel()
        node.crash(cause)
        run.cluster.transport.crash(rank, cause)
        if not run.barrier.is_over:
            run.restarts.on_crash(node)
        if not run.restarts.is_pending:
            self._continue_without(node, at_step)

    def _continue_without(self, node: RankProcess, at_step: int | None) -> None:
        """Report a crash to each component that waits for the rank; any component may fail the run."""
        run = self._run
        if run.experiment.is_server_driven and not run.members.leader.is_up:
            self.fail(node.rank, RankFailed(f"rank {node.rank} (server)", f"step {node.log.step}", node.fate))
        run.members.record_crash(node, at_step)
        run.saving.commit_complete()
        run.barrier.record_crash(node)
        if not any(peer.is_up or peer.is_returning for peer in run.nodes):
            self.fail(node.rank, node.loss(", and no rank is left"))

    def freeze(self, rank: int, *, returns: bool) -> None:  # noqa: ARG002 - for an emulated run
        """Stop a rank's computations and messages, without notifying the other ranks."""
        run = self._run
        run.nodes[rank].thaw = run.env.event()
        run.meetings.fall_back_for_rank(rank)

    def thaw(self, rank: int) -> None:
        """Let a frozen rank continue."""
        node = self._run.nodes[rank]
        event = node.thaw
        assert event is not None
        node.thaw = None
        event.succeed()

    def restart(self, rank: int) -> None:
        """Give a rank a new process, unless the run has ended."""
        run = self._run
        node = run.nodes[rank]
        if not node.is_returning:
            return
        strategy = run.experiment.strategy
        if not (strategy.recovery.tolerates_loss or run.restarts.is_pending):
            self.unnoticed = self.unnoticed or node.loss()
            if strategy.is_lock_step and node.models:
                # It is back before any rank has missed it, but its models are lost all the same.
                self.fail(rank, node.loss())
        node.restart()
        run.cluster.transport.restart(rank)
        run.cluster.partitions.restart_timeouts()
        self._start(node, self._run_from_checkpoint(node) if run.restarts.is_pending else self._launch(node, 1))
        if run.restarts.is_pending:  # the new program itself may have met a loss
            run.restarts.request_ready_check()
        else:
            run.faults.begin_step(rank, 1)

    async def _run_from_checkpoint(self, node: RankProcess) -> None:
        """Wait for the restart of all ranks, and continue from the checkpoint."""
        step, state = await self._run.restarts.wait_for_start(node)
        node.begin_after(step, state)
        self._run.faults.begin_step(node.rank, step + 1)
        await self._launch(node, step + 1)

    # --- deadlocks --------------------------------------------------------------------------------------------

    def look(self) -> None:
        """Request a deadlock check after an external event, so that such events do not keep a stuck run alive."""
        self.must_look = True

    def are_stuck(self) -> bool:
        """Return whether all programs wait for each other, once all events at the current time have been processed."""
        run = self._run
        if run.env.peek() <= run.env.now:
            return False
        self.must_look = False
        if run.members.is_paused or run.restarts.is_pending or run.cluster.transport.is_busy or run.meetings.is_busy:
            return False
        if any(node.is_returning for node in run.nodes):
            return False
        return all(program.is_done or node.is_idle for node, program in self.running.items())

    @property
    def have_ended(self) -> bool:
        """Whether all programs have ended, except programs that restarted too late to learn of the run's end."""
        if not self.awaited:
            return True
        if not self._is_training_over:
            return False
        return all(program.is_done or node.is_restarted for node, program in self.running.items())
