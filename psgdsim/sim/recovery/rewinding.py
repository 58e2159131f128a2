"""Take a run back to a checkpoint: its logs, evaluations, members and connections."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from psgdsim.core.trace import Mark
from psgdsim.sim.ranks.inbox import Inbox
from psgdsim.sim.ranks.services import Run
from psgdsim.sim.recovery.resuming import Resuming
from psgdsim.sim.recovery.saving import Checkpoint
from psgdsim.sim.values.evaluations import Evaluations


class _Programs(Protocol):
    def stop_all(self) -> None: ...


class _Meetings(Protocol):
    def forget(self) -> None: ...


class Rewound(Run, Protocol):
    """The parts of a simulation that hold per-step state, which a restart must roll back."""

    resuming: Resuming
    evaluations: Evaluations

    @property
    def programs(self) -> _Programs:
        """The running programs."""

    @property
    def meetings(self) -> _Meetings:
        """The collectives, which are identified by per-step tags."""


def rewind(run: Rewound, checkpoint: Checkpoint) -> None:
    """Drop the results after a checkpoint; all programs have been stopped."""
    step = checkpoint.step
    # The workers of an asynchronous server count their own steps, and those have happened.
    for node in run.nodes:
        if run.experiment.strategy.is_lock_step or node.rank in run.members.counting:
            node.log.rewind(step, checkpoint.marks.get(node.rank, Mark()))
    run.evaluations.rewind(step, has_caught_up=run.resuming.has_caught_up)
    run.resuming.rewind(step)
    run.meetings.forget()
    run.personal.restore(checkpoint.personal)
    run.members.rewind(step)
    run.barrier.rewind(step)


def reconnect(run: Rewound, ranks: Collection[int]) -> None:
    """Reconnect the new processes of these ranks, and clear their notifications of earlier losses."""
    for node in run.nodes:
        if node.is_up:
            node.mailbox = Inbox(run.env, node.rank)
            run.cluster.transport.restart(node.rank)
    run.members.admit(ranks)


def end_with(run: Rewound, checkpoint: Checkpoint) -> None:
    """End the run with the models of a checkpoint."""
    for node in run.nodes:
        node.is_returning = False
        node.models = checkpoint.first.models
    run.programs.stop_all()
    if not run.has_values:
        return
    replicas = {}
    if run.experiment.task.measures.needs_replicas:
        replicas = {rank: written.models for rank, written in checkpoint.ranks.items()}
    run.evaluations.end_with(float(run.env.now), checkpoint.step, checkpoint.first.models, replicas)
