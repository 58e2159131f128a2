"""Find the form in which a user's module takes the data: arrays as passed if it can, and classes or numbers."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable
from functools import partial
from typing import Final

from psgdsim.base.errors import OneOutputError, PsgdsimError, ScenarioError
from psgdsim.base.io.model_metadata import ModelMetadata
from psgdsim.base.lazy import jax, np
from psgdsim.data.base import Dataset
from psgdsim.data.streams import row_chunks
from psgdsim.models.base import Model
from psgdsim.scenario.building.model import build_model, load_data, model_error
from psgdsim.scenario.building.regression import check_undecided_targets, may_be_numbers
from psgdsim.scenario.schema import Scenario

_Load = Callable[..., Dataset]
"""Loads the data again, with changes to the `DataDemand`."""

_SOURCE_LINE: Final = re.compile(r" \([^()]+:\d+\)$")
"""The place in PyTorch's code that ends the message of a module's error."""


def build_model_for_data(scenario: Scenario, dataset: Dataset, trained: ModelMetadata) -> tuple[Model, Dataset]:
    """Return the model and its data; whole numbers are no classes if a module has one output for them."""
    check_undecided_targets(scenario, dataset)
    load = partial(load_data, scenario, trained, None)
    try:
        return _build_for_any_form(scenario, dataset, load)
    except OneOutputError:
        load_numbers = partial(load, targets="numbers")
        numbers = _with_float_targets(load_numbers) if may_be_numbers(dataset) else None
        if numbers is None:
            raise
    return _build_for_any_form(scenario, numbers, load_numbers)


def _with_float_targets(load: _Load) -> Dataset | None:
    """Return the loaded data; None if its loader has only classes to give."""
    with contextlib.suppress(PsgdsimError):
        dataset = load()
        return dataset if dataset.train_targets.dtype.kind == "f" else None
    return None


def _build_for_any_form(scenario: Scenario, dataset: Dataset, load: _Load) -> tuple[Model, Dataset]:
    """Return the model and its data; arrays become a table or images if a module cannot take them as passed."""
    try:
        return _build_checked(scenario, dataset), dataset
    except ScenarioError as error:
        if not dataset.is_as_passed or isinstance(error, OneOutputError):
            raise
        return _build_for_converted_arrays(scenario, dataset, load, error)


def _build_for_converted_arrays(
    scenario: Scenario, passed: Dataset, load: _Load, error: ScenarioError
) -> tuple[Model, Dataset]:
    """Return a module and the first other form of the arrays that it takes; raise `error` if it takes none."""
    reason = _SOURCE_LINE.sub("", str(error).removeprefix(str(model_error(scenario, ValueError()))))
    for form, changes in _other_forms(passed).items():
        try:
            converted = load(**changes)
            model = _build_checked(scenario, converted)
        except OneOutputError:  # the module takes this form
            raise
        except PsgdsimError:
            continue
        assert converted.source is not None
        converted.source.guess(f"the arrays become {form}, as the module fails on them as passed: {reason}")
        return model, converted
    if passed.train_inputs.dtype.kind != "f":
        error.add_note("a module gets the integers of X as int64")
    raise error


def _other_forms(passed: Dataset) -> dict[str, dict[str, bool]]:
    """Return the forms to try, in order, each with its changes to the `DataDemand`."""
    forms = {}
    if len(passed.input_shape) in (2, 3):  # first, because a module that takes such values may scale them itself
        forms["images with their channels first"] = {"moves_channels": True}
    usual_form = "a table" if len(passed.input_shape) < 2 else "images, with bytes scaled to 0 to 1"
    forms[usual_form] = {"takes_arrays": False}
    if passed.train_inputs.dtype.kind != "f":
        forms["floats"] = {"takes_integers": False}
    return forms


def _build_checked(scenario: Scenario, dataset: Dataset) -> Model:
    model = build_model(scenario, dataset)
    if dataset.is_as_passed:
        _check_missing_values(scenario, model, dataset)
    return model


def _check_missing_values(scenario: Scenario, model: Model, dataset: Dataset) -> None:
    """Raise `ScenarioError` if an input is NaN or infinite, and the module passes that on; a user's loss may not."""
    if model.own_loss is not None or dataset.train_inputs.dtype.kind != "f":
        return
    for inputs in (dataset.train_inputs, dataset.test_inputs):
        for chunk in row_chunks(len(inputs), inputs[:1].nbytes):
            rows = inputs[chunk]
            gaps = rows[~np.isfinite(rows).reshape(len(rows), -1).all(axis=1)]
            if len(gaps):
                params = model.init(jax.random.key(0), dataset.input_shape, dataset.num_outputs)
                if np.isfinite(model.apply(params, gaps[[0, -1]])).all():
                    return
                raise model_error(scenario, ValueError("X has missing or infinite values, and the outputs are NaN"))
