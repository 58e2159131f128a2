"""The personal models of an earlier run, with which the same clients begin if `model.weights` is that run's folder."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.io import personal_file
from psgdsim.base.io.file_list import checked
from psgdsim.core.task import Task
from psgdsim.models import weights
from psgdsim.models.base import Model
from psgdsim.models.tuning import format_names
from psgdsim.scenario.building.initial_metadata import run_metadata, task_metadata
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.stored import has_personal_models, scenario_data


def with_personal_start(scenario: Scenario, model: Model) -> Model:
    """Return the model with `Setup.personal`, if its weights are a run that has personal models."""
    folder = _personal_run(model)
    if folder is None or not scenario.strategy.build().models.is_personal:
        return model
    personal = personal_file.local_parameters(personal_file.read(checked(folder / personal_file.FILE)))
    return replace(model, setup=replace(model.setup, personal=personal))


def personal_start_problems(scenario: Scenario, task: Task) -> Iterator[str]:
    """Yield why the personal models in `model.weights` do not belong to this run's clients."""
    folder = _personal_run(task.model)
    if folder is None:
        return
    for difference in _differences(scenario, task, folder):
        yield (
            f"model.weights: {folder} has personal models, and needs {difference}; to start with untrained personal "
            f"layers, write `model.weights: {folder / weights.RUN_PARAMS_FILE}`"
        )


def _personal_run(model: Model) -> Path | None:
    """Return the folder in `weights` if it has personal models; a file in it names only the server's model."""
    source = model.setup.tuning.weights
    folder = weights.run_folder_of(source)
    if folder is None or folder != Path(str(source)) or not has_personal_models(folder):
        return None
    return folder if (folder / personal_file.FILE).exists() else None


def _differences(scenario: Scenario, task: Task, folder: Path) -> Iterator[str]:
    earlier = scenario_data(folder)
    patterns = list(earlier["strategy"]["local_parameters"])
    if list(scenario.strategy.parameters.get("local_parameters") or ()) != patterns:
        yield f"`strategy.local_parameters: {patterns}`"
    if scenario.world_size != earlier["world_size"]:
        yield f"`world_size: {earlier['world_size']}`; got {scenario.world_size}"
    trained = dict(trees.named_leaves(task.backward.shapes))
    if lacking := sorted({name for local in task.model.setup.personal.values() for name in local} - trained.keys()):
        yield f"a model that trains {format_names(lacking)}"
    clients = run_metadata(folder).clients
    if clients != task_metadata(task, scenario.world_size).clients:
        yield "the same clients on the same ranks"
    if not (clients or task.dataset.has_worker_groups or _has_same_partition(scenario, earlier)):
        yield "the same data.partition and seed, which say who the clients are"


def _has_same_partition(scenario: Scenario, earlier: Mapping[str, Any]) -> bool:
    now, then = scenario.model_dump(mode="json")["data"]["partition"], earlier["data"]["partition"]
    return scenario.seed == earlier["seed"] and all(now[key] == then[key] for key in now.keys() & then.keys())
