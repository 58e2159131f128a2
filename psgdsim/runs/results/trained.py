"""Rebuild a run's model in order to use the final parameters."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from psgdsim import scenario
from psgdsim.base.arrays import trees
from psgdsim.base.errors import PsgdsimError, ScenarioError, value_errors_as
from psgdsim.base.io import model_metadata
from psgdsim.base.io.model_metadata import ModelMetadata
from psgdsim.base.output.log import warn
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.models import weights
from psgdsim.runs.migrate.releases import release_advice
from psgdsim.runs.migrate.scenarios import rebuild_obstacle
from psgdsim.runs.migrate.states import upgrade_params
from psgdsim.runs.results.identity import OBJECT_PREFIX, RunIdentity, read_identity
from psgdsim.scenario.building.initial_metadata import run_metadata
from psgdsim.scenario.building.model import model_files
from psgdsim.scenario.building.sites import stored_access
from psgdsim.scenario.experiment import build
from psgdsim.scenario.file_digests import content_hash, has_changed
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.inputs import PLUGIN_PREFIX, input_files
from psgdsim.scenario.reading.objects import SourceWithObjects, UserObjects, scenario_objects
from psgdsim.scenario.reading.overrides import to_assignments
from psgdsim.scenario.stored import scenario_data


def stored_scenario(folder: Path, objects: UserObjects) -> scenario.Scenario:
    """Read a run's scenario, with the objects passed to the run; only plugins that the user knows are imported."""
    if (identity := read_identity(folder)) is not None:
        identity.import_known_plugins()
        identity.require_local_parts()
    source = SourceWithObjects(folder / "scenario.yaml", objects, is_stored=True)
    return scenario.read(source)


def requested_scenario(folder: Path, objects: UserObjects) -> scenario.Scenario:
    """Read a run's scenario with `compute` as requested; the derived time would not follow overrides."""
    stored, identity = stored_scenario(folder, objects), read_identity(folder)
    if identity is None or "compute" not in identity.derived:
        return stored
    return scenario.read(stored, to_assignments({"compute": identity.settings["compute"]}))


def rebuild_task(folder: Path, objects: UserObjects, *, needs_data: bool = False) -> Task:
    """Rebuild a run's task; the frozen parameters must be the same as during training.

    With `needs_data`, the data's tokenizer and class names must also match the run's.
    """
    identity, resolved = read_identity(folder), stored_scenario(folder, objects)
    if obstacle := rebuild_obstacle(folder, scenario_data(folder).get("model", {}).get("weights")):
        raise ScenarioError(f"{folder}: {obstacle}")
    if identity is not None:
        for line in identity.changed_parts():
            warn("changed-input", f"{folder}: {line}")
        _check_inputs(folder, identity, resolved, needs_data=needs_data)
        hashes = {f"{OBJECT_PREFIX}{key}": obj.digest for key, obj in scenario_objects(resolved).items()}
        for name, digest in hashes.items():
            if has_changed(identity.inputs, name, digest):
                warn("changed-input", f"{folder}: {identity.describe_change(name)}")
    trained = stored_metadata(folder) or run_metadata(folder)
    return build(resolved, is_timed=False, trained=trained, access=stored_access(folder)).task


def stored_metadata(folder: Path) -> ModelMetadata | None:
    """Return a run's stored model metadata; None if the run has stored none."""
    with value_errors_as(PsgdsimError):
        return model_metadata.read_metadata(folder)


def _check_inputs(folder: Path, identity: RunIdentity, resolved: scenario.Scenario, *, needs_data: bool) -> None:
    model_inputs, tokenizer = model_files(resolved), resolved.data.parameters.get("tokenizer")
    for name, files in input_files(resolved, has_sites=False).items():
        is_data = needs_data and bool(files) and name in identity.inputs and not name.startswith(PLUGIN_PREFIX)
        if (name in model_inputs or is_data) and (
            name not in identity.inputs or has_changed(identity.inputs, name, content_hash(files))
        ):
            message = f"{folder}: the input {name} has changed since the run began"
            if name in model_inputs or (name == tokenizer and Path(name).is_file()):  # a folder may have other files
                raise ScenarioError(message)
            warn("changed-input", f"{message}; the export has the tokenizer and the class names that the data has now")


def with_running_stats(folder: Path, task: Task, params: Params) -> Params:
    """Return a run's final parameters with the running means used in evaluation."""
    params, shapes = upgrade_params(folder, params, task.backward.shapes)
    if trees.shapes(params) != trees.shapes(shapes):
        expected = f"expected the arrays of one model of its scenario in {weights.RUN_PARAMS_FILE}"
        raise ScenarioError("; ".join(filter(None, [f"{folder}: {expected}", release_advice(folder)])))
    return task.evaluator.with_state(params)


def scaled_outputs_note(scale: model_metadata.ColumnScale) -> str:
    """Return a note on how to convert a model's scaled outputs to the target's units."""
    return f"its outputs are scaled: {scale.names[0]} = {scale.means[0]:.9g} + {scale.spreads[0]:.9g} * output"


@pins_digests
def rebuild_module(folder: Path, params: Params, objects: UserObjects) -> Any:
    """Return a new PyTorch module with the final parameters of a run."""
    task = rebuild_task(folder, objects)
    prepared = task.model.setup.prepared
    if prepared is None or prepared.module is None:
        raise ScenarioError(
            f"{folder}: expected a run of a PyTorch model; got one that jax computes, whose arrays are in `params`"
        )
    if (scale := task.dataset.target_scale) is not None:
        warn("export-differs", scaled_outputs_note(scale))
    return prepared.module(with_running_stats(folder, task, params))
