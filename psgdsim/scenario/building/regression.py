"""Decide whether a user's module without `predict` fits numbers, from its outputs and the data's targets."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset
from psgdsim.data.summaries import NUM_MADE_UP
from psgdsim.data.targets import are_whole, repeat_like_classes
from psgdsim.models import layers
from psgdsim.models.base import Model
from psgdsim.scenario.schema import Scenario

NUM_PROBED: Final = 1024
"""The number of training targets that are read; a `Dataset` of PyTorch loads a whole sample for each."""

REGRESSION_NOTE: Final = "it is taken for a regression; the loss is half the squared error, summed over its outputs"


def fits_numbers(scenario: Scenario, model: Model, dataset: Dataset) -> bool:
    """Whether a module whose loss is still open has numbers to predict; floats may also encode classes."""
    is_open = model.setup.as_regressor is not None and model.loss is layers.cross_entropy
    if not is_open or dataset.has_batches or dataset.train_targets.dtype.kind != "f":
        return False
    return _states_numbers(scenario) or not _encode_classes(_probed_targets(dataset))


def check_undecided_targets(scenario: Scenario, dataset: Dataset) -> None:
    """Raise `ScenarioError` if neither a module's width nor the data tells numbers from the codes of classes."""
    model = scenario.model.build()
    if model.setup.has_fixed_outputs or _states_numbers(scenario) or not fits_numbers(scenario, model, dataset):
        return
    if dataset.sites:
        doubt = "the targets stay at their sites"
    elif are_whole(_probed_targets(dataset)) and repeat_like_classes(np.asarray(dataset.train_targets[:])):
        doubt = "the targets are whole numbers that repeat"
    else:
        return
    remedy = "write `data.predict: class`" if dataset.reader is None else "make the labels integers from 0"
    raise ScenarioError(
        f"model: {doubt}, so they may be classes or numbers. For a regression, give the model predict='number'; for "
        f"classes, {remedy}"
    )


def as_regressor(model: Model) -> Model:
    """Return the form of a model that predicts numbers, with the settings that the scenario has made."""
    assert model.setup.as_regressor is not None
    regressor = model.setup.as_regressor()
    setup = replace(model.setup, prepare=regressor.setup.prepare, as_regressor=None)
    return replace(regressor, state=model.state, facts=model.facts, setup=setup)


def may_be_numbers(dataset: Dataset) -> bool:
    """Whether the classes of data may be numbers that one output predicts.

    Two values are meant for a binary classifier. Sites have already agreed on the classes, and are not asked again.
    """
    source = dataset.source
    are_stated = source is not None and bool(source.classes) and not source.are_classes_guessed
    return not (are_stated or dataset.sites) and len(np.unique(_probed_targets(dataset))) > 2


def _states_numbers(scenario: Scenario) -> bool:
    parameters = scenario.data.parameters
    return parameters.get("predict") == "number" or bool(parameters.get("scale_target"))


def _encode_classes(targets: np.ndarray) -> bool:
    """Whether floats are two labels, such as 0 and 1, or distributions over classes."""
    rows = targets.reshape(len(targets), -1)
    are_distributions = rows.shape[1] > 1 and (rows >= 0).all() and np.allclose(rows.sum(axis=1), 1, atol=1e-3)
    return bool(are_distributions or (are_whole(rows) and len(np.unique(rows)) <= 2))


def _probed_targets(dataset: Dataset) -> np.ndarray:
    """Return the same training targets in every process, spread over the data."""
    if dataset.sites:
        return np.asarray(dataset.train_targets[dataset.trial_ids(np.arange(NUM_MADE_UP))])
    num = len(dataset.train_targets)
    return np.asarray(dataset.train_targets[np.linspace(0, num - 1, min(num, NUM_PROBED)).astype(int)])
