"""Weight a task's blocks in the way that its strategy needs, and let the training loss follow."""

from __future__ import annotations

from dataclasses import replace

from psgdsim.core.task import Task
from psgdsim.data.blocks.order import SampleOrder
from psgdsim.data.blocks.stream_order import StreamOrder
from psgdsim.data.blocks.weights import block_sizes, correction_factors, make_batch_weight, scored_blocks
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.capabilities import Weighting


def with_block_weights(scenario: Scenario, strategy: Strategy, task: Task) -> Task:
    """Return the task in which every sample counts the same, or every block if the scenario says so."""
    order = task.blocks(strategy.steps.num_blocks(scenario.world_size))
    sizes = block_sizes(order, task.partition)
    is_unequal = len(set(sizes)) > 1
    has_same_distribution = scenario.data.partition.kind == "iid" and task.partition.is_even
    is_stream = isinstance(order, StreamOrder)
    if not task.model.facts.has_values or (has_same_distribution and not is_stream):
        return task
    weighting = _weighting(strategy, task)
    is_by_block = weighting == "equal" or task.partition.has_equal_weights
    weights = [1] * len(sizes) if is_by_block else sizes
    if (is_by_block and is_unequal) or (is_stream and len(sizes) > 1):  # only a stream's first batches are scored
        task = replace(task, scored_blocks=scored_blocks(task.dataset, order, weights))
    if weighting == "mean":
        is_implied = not is_unequal and (strategy.steps.has_epochs or len(set(order.rows)) == 1)
        return task if is_implied else replace(task, block_weights=tuple(weights))
    return task if weighting == "equal" else _with_factors(task, strategy, order, weights, weighting)


def _weighting(strategy: Strategy, task: Task) -> Weighting:
    weighting = strategy.updates.weighting or ("mean" if strategy.steps.has_epochs else "gradients")
    return "steps" if weighting == "gradients" and task.model.own_round is not None else weighting


def _with_factors(task: Task, strategy: Strategy, order: SampleOrder, weights: list[int], weighting: Weighting) -> Task:
    """Return the task with a factor on each block's gradients or steps, unless all factors are 1."""
    is_mean_by_rows = weighting == "gradients" and strategy.updates.is_weighted
    factors = correction_factors(weights, order.rows if is_mean_by_rows else [1] * len(weights))
    if factors is None:
        return task
    if weighting == "steps":
        return replace(task, step_factors=factors)
    batch_weight = make_batch_weight(order, factors, len(task.dataset.train_inputs))
    return replace(task, model=replace(task.model, setup=replace(task.model.setup, batch_weight=batch_weight)))
