"""Build the model of a run again, for its final parameters."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from psgdsim import scenario
from psgdsim.base import meaning, trees
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.log import warn
from psgdsim.base.meaning import Meaning
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.models import weights
from psgdsim.runs.results.identity import OBJECT, Identity, read_identity
from psgdsim.scenario.building.meaning import of_run
from psgdsim.scenario.building.model import model_files
from psgdsim.scenario.experiment import build
from psgdsim.scenario.file_digests import (
    content_hash,
    has_changed,
)
from psgdsim.scenario.parts.local_code import holding_code
from psgdsim.scenario.reading.inputs import PLUGIN, input_files
from psgdsim.scenario.reading.objects import Objects, WithObjects, objects_of
from psgdsim.scenario.reading.overrides import assignments_of
from psgdsim.scenario.stored import old_overrides


def scenario_of(folder: Path, objects: Objects) -> scenario.Scenario:
    """Read the scenario of a run, with its plugins and the objects that it was given."""
    if (began := read_identity(folder)) is not None:
        began.require_parts()
    return scenario.read(WithObjects(folder / "scenario.yaml", objects), old_overrides(folder))


def requested_scenario(folder: Path, objects: Objects) -> scenario.Scenario:
    """Read a run's scenario with `compute` as requested; the derived time would not follow overrides."""
    stored, began = scenario_of(folder, objects), read_identity(folder)
    if began is None or "compute" not in began.derived:
        return stored
    return scenario.read(stored, assignments_of({"compute": began.settings["compute"]}))


def task_of(folder: Path, objects: Objects, *, needs_data: bool = False) -> Task:
    """Build a run's task again; its frozen parameters must be those that it was trained with.

    With `needs_data`, the data's tokenizer and class names must be those of the run, too.
    """
    began, resolved = read_identity(folder), scenario_of(folder, objects)
    if began is not None:
        for line in began.changed_parts():
            warn("changed-input", f"{folder}: {line}")
        _check_inputs(folder, began, resolved, needs_data=needs_data)
    for key, given in objects_of(resolved).items():
        if began is not None and has_changed(began.inputs, f"{OBJECT}{key}", given.digest):
            warn("changed-input", f"{folder}: {OBJECT}{key} has changed since the run began")
    return build(resolved, is_timed=False, trained=kept_meaning(folder) or of_run(folder)).task


def kept_meaning(folder: Path) -> Meaning | None:
    """Return a run's stored model metadata; None if it is trivial, or for psgdsim 0.13 or earlier."""
    try:
        return meaning.in_folder(folder)
    except ValueError as error:
        raise PsgdsimError(str(error)) from None


def _check_inputs(folder: Path, began: Identity, resolved: scenario.Scenario, *, needs_data: bool) -> None:
    of_model, tokenizer = model_files(resolved), resolved.data.parameters.get("tokenizer")
    for name, files in input_files(resolved).items():
        is_of_data = needs_data and bool(files) and name in began.inputs and not name.startswith(PLUGIN)
        if (name in of_model or is_of_data) and (
            name not in began.inputs or has_changed(began.inputs, name, content_hash(files))
        ):
            message = f"{folder}: the input {name} has changed since the run began"
            if name in of_model or (name == tokenizer and Path(name).is_file()):  # a folder may have other files
                raise ScenarioError(message)
            warn("changed-input", f"{message}; the export has the tokenizer and the class names that the data has now")


def with_state(folder: Path, task: Task, params: Params) -> Params:
    """Return the final parameters of a run with the running means that they were evaluated with."""
    if trees.shapes(params) != trees.shapes(task.backward.shapes):
        raise ScenarioError(f"{folder}: expected the arrays of one model of its scenario in {weights.OF_RUN}")
    return task.evaluator.with_state(params)


def scaled_outputs(scale: meaning.Scale) -> str:
    """Return a note on how to convert a model's scaled outputs to the target's units."""
    return f"its outputs are scaled: {scale.names[0]} = {scale.means[0]:.9g} + {scale.spreads[0]:.9g} * output"


@holding_code
def module_of(folder: Path, params: Params, objects: Objects) -> Any:
    """Return a new PyTorch module with the final parameters of a run."""
    task = task_of(folder, objects)
    prepared = task.model.setup.prepared
    if prepared is None or prepared.module is None:
        raise ScenarioError(
            f"{folder}: expected a run of a PyTorch model; got one that jax computes, whose arrays are in `params`"
        )
    if (scale := task.dataset.target_scale) is not None:
        warn("export-differs", scaled_outputs(scale))
    return prepared.module(with_state(folder, task, params))
