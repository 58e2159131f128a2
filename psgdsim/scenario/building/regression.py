"""Decide whether a user's module without `predict` fits numbers, from its outputs and the data's targets."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset
from psgdsim.data.summaries import NUM_MADE_UP
from psgdsim.models import layers
from psgdsim.models.base import Model
from psgdsim.scenario.schema import Scenario

NUM_PROBED: Final = 1024
"""The number of training targets that are read; a `Dataset` of PyTorch loads a whole sample for each."""

REGRESSION_NOTE: Final = "it is taken for a regression; the loss is half the squared error, summed over its outputs"


def follows_targets(model: Model) -> bool:
    """Whether a model's loss is still to be chosen."""
    return model.setup.as_regressor is not None and model.loss is layers.cross_entropy


def fits_numbers(scenario: Scenario, model: Model, dataset: Dataset) -> bool:
    """Whether a model that follows its targets has numbers to predict; floats may also encode classes."""
    if not follows_targets(model) or dataset.has_batches or dataset.train_targets.dtype.kind != "f":
        return False
    return scenario.data.parameters.get("predict") == "number" or not _encode_classes(_probed_targets(dataset))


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


def _encode_classes(targets: np.ndarray) -> bool:
    """Whether floats are labels of 0 and 1, or distributions over classes."""
    rows = targets.reshape(len(targets), -1)
    are_distributions = rows.shape[1] > 1 and (rows >= 0).all() and np.allclose(rows.sum(axis=1), 1, atol=1e-3)
    return bool(are_distributions or np.isin(rows, (0, 1)).all())


def _probed_targets(dataset: Dataset) -> np.ndarray:
    """Return the same training targets in every process, spread over the data."""
    if dataset.sites:
        return np.asarray(dataset.train_targets[dataset.trial_ids(np.arange(NUM_MADE_UP))])
    num = len(dataset.train_targets)
    return np.asarray(dataset.train_targets[np.linspace(0, num - 1, min(num, NUM_PROBED)).astype(int)])
