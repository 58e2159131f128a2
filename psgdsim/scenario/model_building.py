"""Build a scenario's model for its data."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset
from psgdsim.models.base import Model, Problem
from psgdsim.models.frozen import tuned
from psgdsim.models.plain import plain
from psgdsim.models.tuning import Tuning
from psgdsim.scenario.checks import fitting_state
from psgdsim.scenario.schema import Scenario


def build_model(scenario: Scenario, dataset: Dataset) -> Model:
    """Return the model, with parameters that can be sent in a message."""
    model: Model = scenario.model.build()
    if model.stateful_apply is not None and model.state == "auto":
        model = replace(model, state=fitting_state(scenario))
    if dataset.augment is not None:
        model = replace(model, setup=replace(model.setup, augment=dataset.augment))
    try:
        if model.setup.prepare is not None:
            return model.setup.prepare(model, _problem(dataset, scenario.seed))
        model = plain(model, dataset.input_shape, dataset.num_outputs)
        return model if model.setup.tuning == Tuning() else tuned(model, _problem(dataset, scenario.seed))
    except ValueError as error:
        raise _refusal(scenario, error) from None


def model_files(scenario: Scenario) -> dict[str, Sequence[Path]]:
    """Return the files that the model reads, by their name in the scenario; those of the hub are downloaded."""
    try:
        return {name: find() for name, find in scenario.model.build().sources.items()}
    except ValueError as error:
        raise _refusal(scenario, error) from None


def _problem(dataset: Dataset, seed: int) -> Problem:
    ids = np.arange(2) % len(dataset.train_inputs)
    return Problem(dataset.train_inputs[ids], dataset.train_targets[ids], dataset.num_outputs, dataset.has_images, seed)


def _refusal(scenario: Scenario, error: ValueError) -> ScenarioError:
    return ScenarioError(f"scenario {scenario.name!r}: model {scenario.model.kind!r}: {error}")
