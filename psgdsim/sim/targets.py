"""Stop at a target without making the workers wait for evaluations.

Ranks in lock step must all end with the same step, so they usually wait for the verdict of each evaluation. That costs
nothing where the step has just brought them together. In gossip, it would take away the lead of fast workers, and so
make the method look slow. Such a run is first simulated without waiting. If it passes its target, it is simulated
again, and waits only at that step.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

from psgdsim.base.errors import TargetPassed
from psgdsim.core import run_checkpoints
from psgdsim.core.trace import Outcome, RunJournal
from psgdsim.scenario.experiment import Experiment


def train_to_target(
    train: Callable[[Experiment], Outcome], experiment: Experiment, journal: RunJournal | None
) -> Outcome:
    """Return the outcome of `train`, with times that the run's target has not changed."""
    outcome = train(waiting_from(experiment, math.inf))
    if not isinstance(outcome.error, TargetPassed):
        return outcome
    step = outcome.error.step
    if journal is not None:
        journal.discard_results()
        run_checkpoints.remove_after(journal.run_folder, 0 if experiment.resumed is None else experiment.resumed.step)
    return train(waiting_from(replace(experiment, resumed=None), step))


def waiting_from(experiment: Experiment, step: float) -> Experiment:
    """Return an experiment whose workers, if they can drift apart, wait for no verdict before a step."""
    task, strategy = experiment.task, experiment.strategy
    may_drift = task.measures.scores_mean or strategy.steps.may_drift
    if not (task.schedule.has_target and strategy.is_lock_step and may_drift):
        return experiment
    return replace(experiment, task=task.derived(schedule=replace(task.schedule, waits_from=step)))
