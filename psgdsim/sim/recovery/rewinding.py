"""Roll a run's logs, evaluations, members and connections back to a checkpoint."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from psgdsim.core.metrics.mean_model import Replicas
from psgdsim.core.trace import RewindPoint
from psgdsim.sim.ranks.inbox import OrderedInbox
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.recovery.saving import SimCheckpoint
from psgdsim.sim.values.evaluations import SimEvaluations


class _StoppablePrograms(Protocol):
    def stop_all(self) -> None: ...


class _ResettableCollectives(Protocol):
    def forget(self) -> None: ...


class _RewindableSteps(Protocol):
    def rewind(self) -> None: ...

    def end_with(self, replicas: Replicas) -> None: ...


class RewindContext(SimContext, Protocol):
    """The parts of a simulation that hold per-step state, which a restart must roll back."""

    resuming: ResumeManager
    evaluations: SimEvaluations

    @property
    def programs(self) -> _StoppablePrograms:
        """The running programs."""

    @property
    def steps(self) -> _RewindableSteps:
        """The handler of the ends of steps."""

    @property
    def meetings(self) -> _ResettableCollectives:
        """The collectives, which are identified by per-step tags."""


def rewind(run: RewindContext, checkpoint: SimCheckpoint) -> None:
    """Drop the results after a checkpoint; all programs have been stopped."""
    step = checkpoint.step
    # The workers of an asynchronous server count their own steps, and those have happened.
    for node in run.nodes:
        if run.experiment.strategy.is_lock_step or node.rank in run.members.counting_ranks:
            node.log.rewind(step, checkpoint.marks.get(node.rank, RewindPoint()))
    run.evaluations.rewind(step, has_caught_up=run.resuming.has_caught_up)
    run.resuming.rewind(step)
    run.meetings.forget()
    run.steps.rewind()
    run.personal.restore(checkpoint.personal)
    run.members.rewind(step)
    run.barrier.rewind(step)


def reconnect(run: RewindContext, ranks: Collection[int]) -> None:
    """Reconnect the new processes of `ranks`, and clear the notifications of earlier losses."""
    for node in run.nodes:
        if node.is_up:
            node.mailbox = OrderedInbox(run.env, node.rank)
            run.cluster.transport.restart(node.rank)
    run.members.admit(ranks)


def end_at_checkpoint(run: RewindContext, checkpoint: SimCheckpoint) -> None:
    """End the run with the models of a checkpoint."""
    for node in run.nodes:
        node.is_returning = False
        node.models = checkpoint.first_shard.models
    run.programs.stop_all()
    if not run.has_values:
        return
    replicas = {}
    if run.experiment.task.measures.reads_workers:
        replicas = {rank: shard.models for rank, shard in checkpoint.ranks.items() if rank < run.experiment.world_size}
    run.steps.end_with(replicas)
    run.evaluations.evaluate_final(float(run.env.now), checkpoint.step, checkpoint.first_shard.models, replicas)
