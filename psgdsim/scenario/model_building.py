"""Load a scenario's data in the form that its model takes, and build the model for it."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset, Partition
from psgdsim.data.partition import per_worker
from psgdsim.data.splits import fixed_permutation
from psgdsim.models.base import Model, Problem
from psgdsim.models.frozen import tuned
from psgdsim.models.plain import plain
from psgdsim.models.tuning import Tuning
from psgdsim.scenario.checks import fitting_state, misfits_of_evaluation
from psgdsim.scenario.schema import Scenario


def load_data(scenario: Scenario) -> Dataset:
    """Return the data; as PyTorch's batches if the model has its own loss, or the data has no other form."""
    return scenario.data.load(scenario.seed, as_batches=scenario.model.build().facts.has_own_loss)


def partition_of(scenario: Scenario, dataset: Dataset) -> Partition:
    """Return the scenario's partition; data that comes divided among the workers replaces the default."""
    spec = scenario.data.partition
    if not dataset.has_worker_groups or spec.kind == "by_group":
        return spec.build()  # type: ignore[no-any-return]
    if spec.kind != "iid":
        raise ScenarioError(
            f"scenario {scenario.name!r}: data.partition: expected none, or by_group, with one Dataset per worker; got "
            f"{spec.kind!r}. To divide the samples anew, pool them with ConcatDataset"
        )
    partition, groups = per_worker(), np.asarray(dataset.train_groups)
    partition.split(groups, scenario.world_size, np.random.default_rng(0))  # refuses another number of workers
    return partition


def build_model(scenario: Scenario, dataset: Dataset) -> Model:
    """Return the model, with parameters that can be sent in a message."""
    model: Model = scenario.model.build(scenario.seed)
    if model.stateful_apply is not None and model.state == "auto":
        model = replace(model, state=fitting_state(scenario))
    if dataset.augment is not None or dataset.reader is not None:
        redraw = None if dataset.reader is None else dataset.reader.redraw
        model = replace(model, setup=replace(model.setup, augment=dataset.augment, redraw=redraw))
    try:
        return _fitted(scenario, model, dataset)
    except ValueError as error:
        raise _refusal(scenario, error) from None


def _fitted(scenario: Scenario, model: Model, dataset: Dataset) -> Model:
    if model.setup.prepare is None:
        if dataset.has_batches:
            raise ValueError("expected a PyTorch model, from from_torch, for data with collate_fn")
        model = plain(model, dataset.input_shape, dataset.num_outputs)
        return model if model.setup.tuning == Tuning() else tuned(model, _problem(scenario, model, dataset))
    model = model.setup.prepare(model, _problem(scenario, model, dataset))
    for path, message in misfits_of_evaluation(scenario, model):
        raise ScenarioError(f"scenario {scenario.name!r}: {'.'.join(map(str, path))}: {message}")
    return model


def model_files(scenario: Scenario) -> dict[str, Sequence[Path]]:
    """Return the files that the model reads, by their name in the scenario; those of the hub are downloaded."""
    try:
        return {name: find() for name, find in scenario.model.build().sources.items()}
    except ValueError as error:
        raise _refusal(scenario, error) from None


def _problem(scenario: Scenario, model: Model, data: Dataset) -> Problem:
    ids = np.arange(2) % len(data.train_inputs)
    if model.facts.has_own_loss or data.has_batches:
        parts = scenario.world_size * scenario.strategy.build().steps.accumulation
        ids = fixed_permutation(len(data.train_inputs))[: math.ceil(scenario.global_rows / parts)]

    def is_binary() -> bool:
        return bool(np.isin(data.train_targets[:], (0, 1)).all())

    inputs, targets = data.train_inputs[ids], data.train_targets[ids]
    facts = data.num_outputs, data.has_images, scenario.seed, data.reader, data.drop_last
    return Problem(inputs, targets, *facts, is_binary, data.class_names, data.tokenizer)


def _refusal(scenario: Scenario, error: ValueError) -> ScenarioError:
    return ScenarioError(f"scenario {scenario.name!r}: model {scenario.model.kind!r}: {error}")
