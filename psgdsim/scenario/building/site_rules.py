"""What follows for a run from data that stays at its sites: weights, the model's state, and the lines that say so."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from psgdsim.base.errors import ScenarioError, format_list
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.task import Task
from psgdsim.data.base import Dataset, Partition
from psgdsim.data.blocks.partition import per_worker
from psgdsim.data.blocks.stream_order import StreamDataset
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.site_keys import shared_blocks_message
from psgdsim.strategies.base import Strategy


def site_partition(scenario: Scenario, dataset: Dataset) -> Partition:
    """Return the partition that gives each site its own samples; a weighted mean then counts all samples the same."""
    strategy = scenario.strategy.build()
    is_weighted = strategy.updates.is_weighted and not strategy.steps.has_epochs
    is_unequal = len({site.num_train for site in dataset.sites}) > 1
    has_rates = is_weighted and is_unequal and scenario.data.partition.kind == "iid"
    return replace(per_worker(), has_rates=has_rates and not isinstance(dataset, StreamDataset))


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


def site_notes(strategy: Strategy, kind: str, task: Task) -> Iterator[str]:
    """Yield how the sites are weighted, and which metrics have no total."""
    sites = task.dataset.sites
    if isinstance(task.dataset, StreamDataset) and task.dataset.order.num_samples is None:
        yield Diagnostic(
            "unequal-weights",
            "data: all sites count the same, whatever their sizes, because a site's stream has no length; of such a "
            "stream, only the samples that evaluations read are counted",
        )
    elif task.partition.has_rates:
        rows = format_list(task.rows(len(sites)))
        yield f"data: the sites' batches have {rows} samples, so that each site counts by its size"
    elif not strategy.steps.has_epochs and len({site.num_train for site in sites}) > 1:
        reason = "streams have fixed batches" if isinstance(task.dataset, StreamDataset) else "of partition by_group"
        reason = reason if strategy.updates.is_weighted else f"{kind} has no weights"
        yield Diagnostic("unequal-weights", f"data: all sites count the same, whatever their sizes, because {reason}")
    for name in task.measures.unmerged:
        each = (
            f"; worker_evals.csv has each site's, and {name}_mean their mean"
            if name in task.measures.of_workers
            else ""
        )
        yield Diagnostic("unmerged-metric", f"{name} cannot be merged from the sites' sums, so it has no total{each}")
