"""What follows for a run from data that stays at its sites: weights, the model's state, and the lines that say so."""

from __future__ import annotations

from collections.abc import Iterator

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.task import Task
from psgdsim.data.blocks.stream_order import StreamDataset
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.site_keys import shared_blocks_message
from psgdsim.strategies.base import Strategy


def check_site_task(scenario: Scenario, strategy: Strategy, task: Task) -> None:
    """Raise `ScenarioError` for a setting that needs all samples in one place."""
    start, model, schedule = f"scenario {scenario.name!r}: ", task.model, task.schedule
    if callable(redundancy := strategy.steps.redundancy) and redundancy(task, scenario.world_size) > 1:
        raise ScenarioError(f"{start}strategy: {shared_blocks_message(scenario.strategy.kind)}")
    if model.stateful_apply is not None and not model.has_shared_state:
        raise ScenarioError(
            f"{start}model: its running means would be recomputed from all samples, which stay at their sites; set "
            "the model's state to 'shared', or use group or layer normalisation"
        )
    criteria = {
        "evaluate.keep_best": schedule.keep_best,
        "target.metric": schedule.target and schedule.target.criterion,
    }
    for key, criterion in criteria.items():
        if criterion is not None and (name := criterion.metric) in task.measures.unmerged:
            other = f"{name}_mean, the mean over the sites" if name in task.measures.of_workers else "another metric"
            raise ScenarioError(f"{start}{key}: {name} cannot be merged from the sites' sums; use {other}")


def site_notes(task: Task) -> Iterator[str]:
    """Yield how sites of unknown sizes are weighted, and which metrics have no total."""
    if isinstance(task.dataset, StreamDataset) and task.dataset.order.num_samples is None:
        yield (
            "data: all sites count the same, in training and in train_loss, because a site's stream has no length; of "
            "such a stream, only the samples that evaluations read are counted"
        )
    for name in task.measures.unmerged:
        each = (
            f"; worker_evals.csv has each site's, and {name}_mean their mean"
            if name in task.measures.of_workers
            else ""
        )
        yield Diagnostic("unmerged-metric", f"{name} cannot be merged from the sites' sums, so it has no total{each}")
