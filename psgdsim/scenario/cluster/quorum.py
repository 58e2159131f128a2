"""The membership with which a run begins, if workers may leave and join."""

from __future__ import annotations

import math
import sys
from collections.abc import Collection, Iterable

from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.views.protocol import View
from psgdsim.core.views.quorum import Quorum
from psgdsim.core.views.rules import Elasticity, QuorumState
from psgdsim.scenario.disturbances.faults import Fault, KillEffect
from psgdsim.scenario.experiment import Experiment


def start_quorum(
    experiment: Experiment, elasticity: Elasticity, faults: Iterable[Fault], saved: RunState | None = None
) -> Quorum:
    """Return the membership before the first view.

    Args:
        experiment: the experiment.
        elasticity: the strategy's conditions.
        faults: the faults that take effect.
        saved: the checkpoint from which the workers start, if any. Workers without a saved state join at once.
    """
    scenario = experiment.scenario
    everyone, step = set(range(scenario.world_size)), 0 if saved is None else saved.step
    state = QuorumState(len(everyone), elasticity, scenario.real.join_timeout, View(0, (), step), set(), committed=step)
    state.max_time = experiment.task.schedule.max_time or math.inf
    if saved is not None:
        state.from_step = dict.fromkeys(everyone.difference(saved.ranks), step + 1)
    for fault in faults:
        for rank in fault.ranks or ():
            _delay_admission(state, fault, rank, () if saved is None else saved.ranks)
    state.members = state.groups.in_complete_groups(everyone.difference(state.from_step, state.from_time))
    state.awaited = state.from_step.keys() - state.gone
    return Quorum(state)


def _delay_admission(state: QuorumState, fault: Fault, rank: int, saved: Collection[int]) -> None:
    """Record when a worker may first take part after a late join, or a fixed-step crash before a checkpoint."""
    step, kill = fault.when.at_step, fault.effect(KillEffect)
    if rank in fault.latecomers and rank not in saved:
        if step is None:
            state.from_step.pop(rank, None)
            state.from_time[rank] = fault.begin
        elif step > 1:
            state.from_step[rank] = max(step, state.from_step.get(rank, 0))
    elif kill and saved and step is not None and step <= state.committed + 1:
        back = kill.restart_at_step
        if back is not None and (back > state.committed or rank not in saved):
            state.from_step[rank] = max(back, state.from_step.get(rank, 0))
        elif fault.when.length == math.inf:
            state.gone.add(rank)
            state.from_step[rank] = sys.maxsize
