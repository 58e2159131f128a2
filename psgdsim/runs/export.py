"""Export existing runs and sweeps to experiment trackers, and a run's model to other libraries."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from psgdsim import scenario
from psgdsim.base import trees
from psgdsim.base.errors import PsgdsimError, ScenarioError, nearest
from psgdsim.base.log import messages_to
from psgdsim.core.task import Task
from psgdsim.models import weights
from psgdsim.runs.results import load_run
from psgdsim.runs.results.identity import read_identity
from psgdsim.runs.results.inputs import content_hash, input_files
from psgdsim.runs.results.old_layout import layout_overrides
from psgdsim.runs.sweeps import load_sweep
from psgdsim.runs.sweeps.table import TABLE
from psgdsim.runs.tracking.follow import follow
from psgdsim.runs.tracking.trackers import check
from psgdsim.scenario.experiment import build
from psgdsim.scenario.model_building import model_files

FORMATS: Final = {
    "safetensors": "",
    "hugging_face": "a run of model 'hugging_face'",
    "peft": "a run of model 'hugging_face' with lora",
}
"""The formats that a model can be saved in, and what each needs."""


def export(
    folder: str | os.PathLike[str], to: str | Sequence[str], *, announce: Callable[[str], None] = lambda _: None
) -> None:
    """Export a run, or a sweep's completed runs, to experiment trackers. An active run is followed until it ends.

    Args:
        folder: a run folder, or the folder of a sweep.
        to: `tensorboard`, `mlflow`, `wandb`, or several of them.
        announce: called with one line per tracker that explains how to open it.

    Raises:
        PsgdsimError: there is no run or no such tracker, or a tracker has failed.

    Example:
        >>> from psgdsim.runs.export import export
        >>> export("runs/ring", to="tensorboard")  # doctest: +SKIP
    """
    names = check(to)
    is_sweep = (Path(folder) / TABLE).exists()
    runs = load_sweep(folder).runs if is_sweep else [load_run(folder)]
    for i, run in enumerate(runs):
        for name in names:
            try:
                with messages_to(announce if i == 0 else None):
                    follow(run.folder, name, is_in_sweep=is_sweep)
            except Exception as error:  # whatever the library raises
                raise PsgdsimError(f"{run.folder}: {name}: {error}") from error


def save_model(folder: str | os.PathLike[str], out: str | os.PathLike[str], to: str = "safetensors") -> None:
    """Save the final model of a run, with its frozen parameters and the running means that it was evaluated with.

    The model is built again, so the run's data, plugins and initial weights must be where its scenario says.

    Args:
        folder: the run folder.
        out: the file (for `safetensors`) or the folder to create.
        to: `safetensors` for all arrays of any model by name, a PyTorch module's as in its `state_dict`;
            `hugging_face` for a folder that `transformers` loads; `peft` for the LoRA adapter alone. The first two have
            the adapters merged into their matrices.

    Raises:
        PsgdsimError: the run has no such model, its initial weights have changed, or `out` exists or cannot be written.

    Example:
        >>> import psgdsim
        >>> psgdsim.save_model("runs/lora", "adapter", to="peft")  # doctest: +SKIP
    """
    if to not in FORMATS:
        raise ScenarioError(f"no format is called {to!r}; {nearest(to, FORMATS)}")
    run, path = load_run(folder), Path(out)
    if path.exists():
        raise ScenarioError(f"{path}: exists; an export never overwrites: choose another --out or remove it")
    params, task = run.params, _task_of(run.folder)
    model = task.model
    writers = (
        {"safetensors": lambda arrays, file: weights.save(file, arrays)}
        if model.setup.prepared is None
        else model.setup.prepared.writers
    )
    if to not in writers:
        raise ScenarioError(f"{run.folder}: the format {to} needs {FORMATS[to]}; this run has {', '.join(writers)}")
    if trees.shapes(params) != trees.shapes(task.backward.shapes):
        raise ScenarioError(f"{run.folder}: expected the arrays of one model of its scenario in {weights.OF_RUN}")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=f".{path.name}.", dir=path.parent) as beside:
            writers[to](task.evaluator.with_state(params), Path(beside, path.name))
            Path(beside, path.name).rename(path)
    except (OSError, ValueError) as error:
        raise PsgdsimError(f"{path}: cannot be written: {getattr(error, 'strerror', None) or error}") from None


def _task_of(folder: Path) -> Task:
    """Build a run's task again; its frozen parameters must be those that it was trained with."""
    began = read_identity(folder)
    if began is not None:
        began.import_plugins()
    resolved = scenario.read(folder / "scenario.yaml", layout_overrides(folder))
    for name in model_files(resolved):
        if began is not None and began.inputs.get(name) != content_hash(input_files(resolved)[name]):
            raise ScenarioError(f"{folder}: the input {name} has changed since the run began")
    return build(resolved, is_timed=False).task
