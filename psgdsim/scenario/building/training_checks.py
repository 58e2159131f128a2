"""Refuse a new run that would train another model, or on other samples, than the user's code describes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from psgdsim.base.errors import ScenarioError, format_list
from psgdsim.base.lazy import jax, np
from psgdsim.base.user_code.content_hash import factory_digest
from psgdsim.base.user_code.functions import code_names
from psgdsim.core.task import Task
from psgdsim.data.base import BYTES_ADVICE, Dataset, has_scaled_bytes
from psgdsim.data.blocks.stream_order import StreamDataset
from psgdsim.data.targets import class_problems
from psgdsim.models.base import split_state
from psgdsim.scenario.building.streams import predicted_kind
from psgdsim.scenario.building.tokenizer import missing_tokenizer
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.base import Strategy

MAX_OVERCOUNT: Final = 0.05
"""The share by which short micro-batches may inflate the count of samples."""

NEGLIGIBLE: Final = 1e-3
"""The ratio of two gradients below which the smaller is only rounding."""


def check_training(scenario: Scenario, strategy: Strategy, task: Task) -> None:
    """Raise `ScenarioError` for the first reason against the run."""
    for problem in _problems(scenario, strategy, task):
        raise ScenarioError(problem)


def _problems(scenario: Scenario, strategy: Strategy, task: Task) -> Iterator[str]:
    yield from (f"model: {reason}" for reason in task.model.setup.refusals)
    yield from (f"data: {reason}" for reason in data_problems(scenario, task.dataset))
    yield from missing_tokenizer(scenario, task)
    yield from _bytes_scaled_twice(task)
    yield from _clients_without_a_batch(scenario, strategy, task)
    yield from _short_micro_batches(task)
    yield from _streams_of_unknown_sizes(strategy, task)
    yield from _undeclared_weighting(scenario, strategy, task)
    yield from _unused_parameters_in_shards(strategy, task)
    yield from _short_scheduler(task)
    yield from _normalised_single_samples(scenario, strategy, task)


def data_problems(scenario: Scenario, dataset: Dataset) -> Iterator[str]:
    """Yield the reasons not to train on a data set; a site refuses its own files as it encodes them."""
    if dataset.source is not None:
        yield from dataset.source.refusals
    if not scenario.data.parameters.get("classes"):
        yield from class_problems(dataset, has_own_loss=predicted_kind(scenario.model.build()) == "own")


def _bytes_scaled_twice(task: Task) -> Iterator[str]:
    if not (has_scaled_bytes(task.dataset) and task.model.facts.takes_arrays):
        return
    prepared = task.model.setup.prepared
    # jax converts integers without being asked, so only PyTorch can show that a module needs floats.
    if prepared is None or prepared.takes_integers is None or prepared.takes_integers():
        yield (
            "data: the Dataset's uint8 images would be divided by 255, but the module may scale them itself: "
            f"{BYTES_ADVICE}"
        )


def _clients_without_a_batch(scenario: Scenario, strategy: Strategy, task: Task) -> Iterator[str]:
    if not strategy.steps.has_epochs:
        return
    sizes = strategy.steps.batches(task, scenario.world_size)
    if idle := [rank for rank, batches in enumerate(sizes) if not batches]:
        least = min(len(task.blocks(len(sizes)).shard(rank)) for rank in idle)
        yield (
            f"drop_last: {len(idle)} of {len(sizes)} clients have fewer samples than one batch, and would never train "
            f"(ranks {format_list(idle, 5)}): remove drop_last, or write `batch_size: {max(1, least)}`"
        )


def _short_micro_batches(task: Task) -> Iterator[str]:
    """Micro-batches have one size, so that a stream's short last batch counts as full."""
    if not isinstance(task.dataset, StreamDataset) or task.accumulation == 1:
        return
    order = task.dataset.order
    lengths = [length for length in order.lengths if length and length.batches]
    missing = [(order.batch_size - length.last_batch_size) / (length.batches * order.batch_size) for length in lengths]
    if missing and np.mean(missing) > MAX_OVERCOUNT:
        yield (
            f"strategy.accumulation: expected micro-batches of one size, {order.batch_size}; a stream's last batch "
            f"has {min(length.last_batch_size for length in lengths)}. Give the DataLoader drop_last=True"
        )


def _streams_of_unknown_sizes(strategy: Strategy, task: Task) -> Iterator[str]:
    """Streams without a length count the same, which is wrong if evaluations have seen some of them end early."""
    if not isinstance(task.dataset, StreamDataset) or task.dataset.order.num_samples is not None:
        return
    if task.partition.has_equal_weights or strategy.updates.weighting == "equal":
        return
    batches = [len(block.ids) // task.dataset.order.batch_size for block in task.scored_blocks]
    if batches and max(batches) - min(batches) > 1:
        yield (
            f"data: the streams differ in size ({format_list(batches, 5)} batches were read), but have no length by "
            "which to weight them: return a DataLoader, a list or an object with __len__, or write "
            "`data.partition: {kind: iid, weights: equal}`"
        )


def _undeclared_weighting(scenario: Scenario, strategy: Strategy, task: Task) -> Iterator[str]:
    """A user's strategy may weight its workers by their sizes itself; these would then count twice."""
    is_weighted = task.model.setup.batch_weight is not None or task.step_factors is not None
    if not is_weighted or scenario.strategy.part.is_built_in or strategy.updates.weighting is not None:
        return
    _, functions = factory_digest((strategy.worker, strategy.server))
    if any("shard" in code_names(function.__code__) for function in functions):
        yield (
            f"strategy {scenario.strategy.kind!r}: its workers have unequal numbers of samples, and it reads their "
            "shards: expected it to declare who weights them. If it does so itself, write "
            "Strategy(..., updates=Updates(weighting='mean')), and otherwise weighting='gradients'"
        )


def _unused_parameters_in_shards(strategy: Strategy, task: Task) -> Iterator[str]:
    if task.optimizer.is_structured and strategy.models.is_sharded:
        yield (
            "strategy.servers: the optimizer must skip parameters that a step does not use, which needs whole arrays: "
            f"expected 1; got {strategy.num_servers}. Or freeze them with requires_grad_(False)"
        )


def _short_scheduler(task: Task) -> Iterator[str]:
    schedule = task.optimizer.schedule
    if schedule is None or schedule.check_length is None:
        return
    try:
        schedule.check_length(task.schedule.last_step)
    except ValueError as error:
        yield f"model: optimizer: {error}"


def _normalised_single_samples(scenario: Scenario, strategy: Strategy, task: Task) -> Iterator[str]:
    """Batch normalisation of a dense layer maps a single sample to 0; PyTorch refuses that itself."""
    model = task.model
    if model.stateful_apply is None or model.is_opaque:
        return
    if min(task.rows(strategy.steps.num_blocks(scenario.world_size))) >= 2 * task.accumulation:
        return
    alone, together = (_gradient_sizes(task, rows) for rows in (1, 4))
    is_trained = together > NEGLIGIBLE * together.max()
    if (is_trained & (alone < NEGLIGIBLE * together)).any():
        yield (
            "batch_size: a worker has one sample per batch, which batch normalisation maps to 0, so that the layers "
            f"before it learn nothing: write `batch_size: {2 * task.accumulation}` or more, or use layer normalisation"
        )


def _gradient_sizes(task: Task, rows: int) -> np.ndarray:
    """Return the largest entry of each trained array's initial gradient, on this many samples."""
    whole = task.derived(accumulation=1)
    ids = task.dataset.trial_ids(np.linspace(0, len(task.dataset.train_inputs) - 1, rows, dtype=np.int32))
    _, [gradient] = whole.gradients.function([whole.init.function(0, None).params], [ids], *whole.draws(1))
    return np.array([float(abs(leaf).max()) for leaf in jax.tree.leaves(split_state(gradient)[0])])
