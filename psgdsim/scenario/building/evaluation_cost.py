"""The limit on the cost of the default evaluations.

Costs are counted in multiplications, and never timed, so that a run has the same evaluations in both modes and on
every machine. The counts need only be right within a small factor.
"""

from __future__ import annotations

import math
from typing import Final

from psgdsim.base.lazy import jax
from psgdsim.core.evaluation import STATE_ROWS
from psgdsim.core.evaluation_grid import FINE_RESOLUTION, EvaluationGrid, round_gap
from psgdsim.core.task import Task
from psgdsim.data.streams import MAX_STREAMED_EVAL_ROWS, is_streamed
from psgdsim.scenario.building.flops import num_parameters
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.base import Strategy

FREE_WORK: Final = 4e9
"""The multiplications that any evaluation may take: about 0.1 s of one CPU core."""

FREE_WORK_WITH_TARGET: Final = 10 * FREE_WORK
"""The same for a run whose answer is its time to a target."""

FINE_WORK: Final = FREE_WORK / 10
"""If an evaluation takes no more, a run with a target has ten times as many."""

TRAINING_SHARE: Final = 0.5
"""Beyond that, an evaluation may cost this share of the training since the previous one."""

_GRADIENT_PASSES: Final = 3
"""The cost of a gradient, in forward passes."""

_WORK_PER_INPUT: Final = 100
"""Fetching a number from memory takes as long as this many multiplications."""

_WORK_PER_STREAMED_SAMPLE: Final = 10**6
_WORK_PER_CALL: Final = 10**7

_UNKNOWN_POSITIONS: Final = 64
"""The tokens or pixels that are assumed for a sample that only the user's code reads."""

_PRIVATE_SAMPLES: Final = 10_000
"""The size that a private run assumes for each set, because its steps must not show the number of samples."""


def affordable_grids(
    scenario: Scenario, strategy: Strategy, task: Task, steps_per_epoch: float
) -> tuple[EvaluationGrid, EvaluationGrid]:
    """Return the grid of the default evaluations, and that of those which include the training loss."""
    if scenario.evaluate.every != "auto" or not task.model.facts.has_values:
        return EvaluationGrid(), EvaluationGrid()
    dataset = task.dataset
    if strategy.updates.privacy is None:
        num_test, num_train = (_num_evaluated(task, inputs) for inputs in (dataset.test_inputs, dataset.train_inputs))
        samples_per_step = dataset.epoch_samples / steps_per_epoch
    else:
        num_test = num_train = min(_PRIVATE_SAMPLES, task.evaluated_rows or _PRIVATE_SAMPLES)
        samples_per_step = _PRIVATE_SAMPLES / steps_per_epoch
    num_models = len(strategy.models.seed_offsets(scenario.world_size))
    per_sample = num_models * _work_per_sample(task)
    has_call_per_worker = strategy.models.is_personal or task.model.scores_clients
    calls: float = _WORK_PER_CALL * (scenario.world_size if has_call_per_worker else num_models)
    per_step = TRAINING_SHARE * _GRADIENT_PASSES * samples_per_step * per_sample
    calls += num_models * _work_before_scoring(task, scenario.world_size)

    has_target = scenario.target_accuracy is not None or (scenario.target and scenario.target.value) is not None

    def grid(num_samples: int, *, times_target: bool) -> EvaluationGrid:
        work = num_samples * per_sample + calls
        if times_target and work <= FINE_WORK:
            return EvaluationGrid(resolution=FINE_RESOLUTION)
        free_work = FREE_WORK_WITH_TARGET if times_target else FREE_WORK
        return EvaluationGrid(round_gap((work - free_work) / per_step))

    if num_test and not _needs_training_samples(scenario, task):
        return grid(num_test, times_target=has_target), grid(num_test + num_train, times_target=False)
    full_grid = grid(num_test + num_train, times_target=has_target)
    return full_grid, full_grid


def _needs_training_samples(scenario: Scenario, task: Task) -> bool:
    """Whether every evaluation must score the training samples too."""
    criteria = (scenario.evaluate.keep_best, scenario.target and scenario.target.metric)
    is_judged_by_them = any(name and name.startswith("train_") for name in criteria)
    has_model_metrics = any(metric.of_model is not None for metric in task.measures.metrics.values())
    chooses_a_rate = bool(task.measures.settings)
    return is_judged_by_them or chooses_a_rate or has_model_metrics or bool(task.dataset.sites)


def _work_before_scoring(task: Task, world_size: int) -> float:
    """Return the cost of making the model to score: the mean of the workers' models, and its running means."""
    work = world_size * num_parameters(task) * _WORK_PER_INPUT if task.measures.scores_mean else 0.0
    if task.model.recomputes_state:
        num_states = 1 + world_size if task.measures.needs_replicas and task.measures.of_workers else 1
        work += num_states * task.model.facts.state_batches * (STATE_ROWS * _work_per_sample(task) + _WORK_PER_CALL)
    return work


def _num_evaluated(task: Task, inputs: object) -> int:
    limit = task.evaluated_rows or (MAX_STREAMED_EVAL_ROWS if is_streamed(inputs) else math.inf)
    return int(min(limit, len(inputs)))  # type: ignore[arg-type]


def _work_per_sample(task: Task) -> float:
    """Return the multiplications of a forward pass on one sample, with the cost of fetching it."""
    fetching = _WORK_PER_INPUT * math.prod(task.dataset.input_shape)
    if is_streamed(task.dataset.train_inputs):
        fetching += _WORK_PER_STREAMED_SAMPLE
    return num_parameters(task) * _num_positions(task) + fetching


def _num_positions(task: Task) -> float:
    """Return how often a forward pass on one sample uses each parameter."""
    shape, facts = task.dataset.input_shape, task.model.facts
    if not shape:
        return _UNKNOWN_POSITIONS
    if facts.is_language or facts.classifies_texts:
        return shape[0]
    if any(leaf.ndim > 2 for leaf in jax.tree.leaves(task.backward.shapes)):
        return max(1, math.prod(shape) / 16)  # most weights of a convolutional network see a pooled image
    return 1
