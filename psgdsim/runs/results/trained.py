"""Rebuild a run's model in order to use the final parameters."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any, Final, Protocol

from psgdsim import scenario
from psgdsim._version import LAST_CORRECTION, is_older_version
from psgdsim.base.arrays import trees
from psgdsim.base.errors import PsgdsimError, ScenarioError, format_list, value_errors_as
from psgdsim.base.io import model_metadata, personal_file
from psgdsim.base.io.file_list import checked
from psgdsim.base.io.model_metadata import ModelMetadata
from psgdsim.base.lazy import np
from psgdsim.base.output.log import warn
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.types import Params
from psgdsim.core.metrics.base import RESULT_KEY
from psgdsim.core.task import Task
from psgdsim.models import weights
from psgdsim.runs.migrate.releases import first_release, release_advice
from psgdsim.runs.migrate.scenarios import rebuild_obstacle
from psgdsim.runs.migrate.states import upgrade_params
from psgdsim.runs.results.identity import OBJECT_PREFIX, RunIdentity, read_identity
from psgdsim.runs.results.user_terms import with_user_terms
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

LOSS_TOLERANCE: Final = 1e-3
"""The relative difference between two evaluations of one model that another machine's rounding explains."""


class RunFiles(Protocol):
    """The parts of a `StoredRun` from which its model or its clock is rebuilt."""

    @property
    def folder(self) -> Path:
        """The run folder."""

    @property
    def summary(self) -> dict[str, Any]:
        """The content of `summary.json`."""

    @property
    def steps(self) -> dict[str, np.ndarray]:
        """The columns of `steps.csv`."""

    @property
    def evals(self) -> dict[str, np.ndarray]:
        """The columns of `evals.csv`."""

    @property
    def params(self) -> dict[str, np.ndarray]:
        """The final parameters."""

    @property
    def best_params(self) -> dict[str, np.ndarray]:
        """The parameters of the best evaluated model."""

    @property
    def clients(self) -> dict[str, int]:
        """Each client's rank, by name."""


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
    return scenario.read(stored, to_assignments({"compute": identity.requested_compute}))


def result_params(run: RunFiles, *, best: bool = False) -> Params:
    """Return the last or the best parameters; of several models, the first seed at the chosen learning rate.

    Raises:
        ScenarioError: only the run's clients have whole models.
    """
    file = checked(run.folder / personal_file.FILE)
    if file.exists() and personal_file.local_parameters(personal_file.read(file)):
        client = next(iter(run.clients), 0)
        raise ScenarioError(
            f"{run.folder}: expected a client, because only the clients have trained strategy.local_parameters; add "
            f"{cli_or_python(f'--client {client}', f'client={client!r}')}"
        )
    return run.best_params if best else _final_params(run)


def _final_params(run: RunFiles) -> Params:
    if run.summary.get("num_models", 1) == 1:
        return run.params
    prefix = f"model{_result_index(run)}/"
    return {name.removeprefix(prefix): array for name, array in run.params.items() if name.startswith(prefix)}


def _result_index(run: RunFiles) -> int:
    """Return the first of the models that make up a run's last result."""
    evals = run.evals
    is_result = (evals["step"] == evals["step"].max(initial=0)) & (evals.get(RESULT_KEY, 1) == 1)
    return int(min(evals["model"][is_result], default=0))


def rebuild_task(run: RunFiles, objects: UserObjects, *, needs_data: bool = False) -> Task:
    """Rebuild a run's task; the frozen parameters must be the same as during training.

    With `needs_data`, the data's tokenizer and class names must also match the run's.

    Raises:
        ScenarioError: the code or the data has changed, and the model with it.
    """
    folder = run.folder
    identity, resolved = read_identity(folder), stored_scenario(folder, objects)
    if obstacle := rebuild_obstacle(folder, scenario_data(folder).get("model", {}).get("weights")):
        raise ScenarioError(f"{folder}: {obstacle}")
    if identity is not None:
        _check_model_files(folder, identity, resolved, needs_data=needs_data)
    trained = stored_metadata(folder) or run_metadata(folder)
    task = build(resolved, is_timed=False, trained=trained, access=stored_access(folder)).task
    if renamed := model_metadata.renamed_classes(trained.classes, task.dataset.class_names):
        raise ScenarioError(f"{folder}: expected the run's data; its classes have changed: {format_list(renamed, 4)}")
    if identity is not None:
        reads_data = task.model.recomputes_state or (needs_data and task.dataset.tokenizer is not None)
        _confirm_model(run, task, _changes(identity, resolved, includes_data=reads_data))
    return task


def stored_metadata(folder: Path) -> ModelMetadata | None:
    """Return a run's stored model metadata; None if the run has stored none."""
    with value_errors_as(PsgdsimError):
        return model_metadata.read_metadata(folder)


def _check_model_files(folder: Path, identity: RunIdentity, resolved: scenario.Scenario, *, needs_data: bool) -> None:
    model_inputs, tokenizer = model_files(resolved), resolved.data.parameters.get("tokenizer")
    for name, files in input_files(resolved, has_sites=False).items():
        # A folder may have other files beside the tokenizer.
        is_tokenizer = needs_data and name == tokenizer and name in identity.inputs and Path(name).is_file()
        if (name in model_inputs or is_tokenizer) and (
            name not in identity.inputs or has_changed(identity.inputs, name, content_hash(files))
        ):
            raise ScenarioError(f"{folder}: the input {name} has changed since the run began")


def _changes(identity: RunIdentity, resolved: scenario.Scenario, *, includes_data: bool) -> list[str]:
    """Return a line for each changed input that may make the rebuilt model another one."""
    objects = {key: obj for key, obj in scenario_objects(resolved).items() if includes_data or key != "data"}
    hashes = {f"{OBJECT_PREFIX}{key}": obj.digest for key, obj in objects.items()}
    for name, files in input_files(resolved, has_sites=False).items():
        if files and name in identity.inputs and (includes_data or name.startswith(PLUGIN_PREFIX)):
            hashes[name] = content_hash(files)
    changed = [name for name, digest in hashes.items() if has_changed(identity.inputs, name, digest)]
    return [*identity.changed_parts(), *map(identity.describe_change, changed)]


def _confirm_model(run: RunFiles, task: Task, changes: list[str]) -> None:
    """Refuse changed inputs, unless the final model still has the loss that the run has reported."""
    if not changes:
        return
    expected = _comparable_loss(run, task)
    if expected is None:
        warn("changed-input", f"{run.folder}: {'; '.join(changes)}; the model cannot be compared with the run's")
        return
    loss = task.evaluate(_in_model_form(run.folder, task, _final_params(run)))["train_loss"]
    if loss is None or not math.isclose(loss, expected, rel_tol=LOSS_TOLERANCE, abs_tol=LOSS_TOLERANCE**2):
        raise ScenarioError(
            f"{run.folder}: {'; '.join(changes)}, and the model's training loss from {expected:.4g} to "
            f"{math.nan if loss is None else loss:.4g}; restore the run's code and data"
        )


def _comparable_loss(run: RunFiles, task: Task) -> float | None:
    """Return the final model's training loss, if this process would compute it as the run has."""
    is_outdated = is_older_version(first_release(run.folder), LAST_CORRECTION)
    if run.summary["status"] != "completed" or is_outdated or task.dataset.sites:
        return None
    final = run.summary["models"][_result_index(run)] if "models" in run.summary else run.summary["final"]
    loss: float | None = final["train_loss"]
    return loss


def _in_model_form(folder: Path, task: Task, params: Params) -> Params:
    """Return a run's parameters by name in the structure that the model's functions take."""
    return trees.replace_leaves(task.backward.shapes, _checked_params(folder, task, params))


def _checked_params(folder: Path, task: Task, params: Params) -> Params:
    params, shapes = upgrade_params(folder, params, task.backward.shapes, task.model.setup.origins)
    if trees.shapes(params) != trees.shapes(shapes):
        expected = f"expected the arrays of one model of its scenario in {weights.RUN_PARAMS_FILE}"
        raise ScenarioError("; ".join(filter(None, [f"{folder}: {expected}", release_advice(folder)])))
    return params


def with_running_stats(folder: Path, task: Task, params: Params) -> Params:
    """Return a run's final parameters with the running means used in evaluation."""
    return task.evaluator.with_state(_checked_params(folder, task, params))


@pins_digests
def rebuild_module(run: RunFiles, params: Params, objects: UserObjects) -> Any:
    """Return a new PyTorch module with the final parameters of a run, for the user's own samples."""
    folder, task = run.folder, rebuild_task(run, objects)
    prepared = task.model.setup.prepared
    if prepared is None or prepared.module is None:
        raise ScenarioError(
            f"{folder}: expected a run of a PyTorch model; got one that jax computes, whose arrays are in `params`"
        )
    module = prepared.module(with_running_stats(folder, task, params))
    return with_user_terms(module, task, scenario_data(folder)["data"])
