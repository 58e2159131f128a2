"""Export existing runs and sweeps to experiment trackers, and a run's model to other libraries."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from psgdsim.base.errors import PsgdsimError, ScenarioError, format_list, name_hint
from psgdsim.base.io import model_metadata
from psgdsim.base.io.file_list import check_folder
from psgdsim.base.io.model_metadata import ModelMetadata, TrainingStage
from psgdsim.base.output.log import logger, messages_to, warn
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.models import weights
from psgdsim.models.base import Model
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.outputs import check_output
from psgdsim.runs.results.read import merge_user_objects
from psgdsim.runs.results.trained import rebuild_task, result_params, with_running_stats
from psgdsim.runs.results.unscaled import UnscaledModel, fold_scales, input_moments
from psgdsim.runs.results.user_terms import scaled_outputs_note, shifted_labels
from psgdsim.runs.sweeps import load_sweep
from psgdsim.runs.sweeps.table import TABLE_FILE
from psgdsim.runs.tracking.follow import follow
from psgdsim.runs.tracking.trackers import check
from psgdsim.scenario.building.initial_metadata import run_metadata, task_metadata
from psgdsim.scenario.keywords import explains_keywords
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.objects import Data

FORMATS: Final = {
    "safetensors": "",
    "hugging_face": "a run of model 'hugging_face'",
    "peft": "a run of model 'hugging_face' with lora",
}
"""The formats that a model can be saved in, and the requirements of each format."""


def export(
    folder: str | os.PathLike[str], to: str | Sequence[str], *, announce: Callable[[str], None] = lambda _: None
) -> None:
    """Export a run, or a sweep's completed runs, to experiment trackers. An active run is followed until it ends.

    Args:
        folder: a run folder, or the folder of a sweep.
        to: `tensorboard`, `mlflow`, `wandb`, or a list of such names.
        announce: called with one line per tracker that explains how to open the tracker.

    Raises:
        PsgdsimError: there is no run or no such tracker, or a tracker has failed.

    Example:
        >>> from psgdsim.runs.export import export
        >>> export("runs/ring", to="tensorboard")  # doctest: +SKIP
    """
    names = check(to)
    is_sweep = (Path(folder) / TABLE_FILE).exists()
    runs = load_sweep(folder).runs if is_sweep else [load_run(folder)]
    for run in runs:
        check_folder(run.folder)  # before a tracker gets a part of the run
    for i, run in enumerate(runs):
        for name in names:
            try:
                with messages_to(announce if i == 0 else None):
                    follow(run.folder, name, is_in_sweep=is_sweep)
            except Exception as error:  # whatever the library raises
                raise PsgdsimError(f"{run.folder}: {name}: {error}") from error


@explains_keywords
@pins_digests
def save_model(
    folder: str | os.PathLike[str],
    out: str | os.PathLike[str],
    to: str = "safetensors",
    *,
    model: Model | None = None,
    data: Data | None = None,
    best: bool = False,
    client: int | str | None = None,
    announce: Callable[[str], None] | None = None,
) -> None:
    """Save a run's final model, including frozen parameters and the running means used in evaluation.

    Of several models, this is the first seed at the chosen learning rate.

    The model is built again, so the run's data, plugins and initial weights must be where the scenario says. A plugin
    is imported only if you have run it before; import any other yourself.

    A folder for `transformers` or `peft` also gets the tokenizer or the image processor, and the class names. The
    export is reloaded with that library, and kept only if the outputs match the trained model's.

    The first layer is changed to take unscaled columns and arrays, or image files as pixels from 0 to 1, and the last
    to give the target itself. Where the model has no such layer, a warning says what to scale. As `weights`, the file
    gives the trained arrays.

    Args:
        folder: the run folder.
        out: the file (for `safetensors`) or the folder to create.
        to: `safetensors` for all arrays of any model by name, a PyTorch module's as in its `state_dict`;
            `hugging_face` for a folder that `transformers` loads; `peft` for the LoRA adapter alone. The first two have
            the adapters merged into the base matrices.
        model: the model object passed to the run, if not importable.
        data: likewise.
        best: whether to save the best evaluated model instead; the run needs `evaluate.keep_best`.
        client: the client whose personal model to save; required with `strategy.local_parameters`. Pass a name
            in the data's `group`, or a rank; a number is a name if some names could be ranks.
        announce: called with each line about the checks made, and about how to load the export.

    Raises:
        PsgdsimError: the run has no such model, the initial weights have changed, the export fails the check, or `out`
            exists or cannot be written.

    Example:
        >>> import psgdsim
        >>> psgdsim.save_model("runs/lora", "adapter", to="peft")  # doctest: +SKIP
    """
    if to not in FORMATS:
        raise ScenarioError(f"no format is called {to!r}; {name_hint(to, FORMATS)}")
    run, path = load_run(folder), Path(out)
    _require_new(path)
    if client is not None and best:
        raise ScenarioError("expected either the best model or a client's; a run keeps only the last personal models")
    with messages_to(announce):
        params = result_params(run, best=best) if client is None else run.params
        task = rebuild_task(run, merge_user_objects(folder, model, data), needs_data=to != "safetensors")
        if client is not None:
            params = _personal_params(run, task, str(client))
    prepared = task.model.setup.prepared
    writers = {"safetensors": lambda arrays, file: weights.save(file, arrays)} if prepared is None else prepared.writers
    if to not in writers:
        raise ScenarioError(f"{run.folder}: the format {to} needs {FORMATS[to]}; this run has {', '.join(writers)}")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=f".{path.name}.", dir=path.parent) as staging, messages_to(announce):
            arrays = with_running_stats(run.folder, task, params)
            unscaled = fold_scales(task, arrays) if to == "safetensors" else UnscaledModel(arrays)
            writers[to](unscaled.params, Path(staging, path.name))
            metadata = _export_metadata(run, task, to, client)
            _write_metadata(Path(staging, path.name), task, metadata, unscaled)
            _report_scales(task, metadata, unscaled, is_file=to == "safetensors")
            _require_new(path)  # the export may take minutes
            Path(staging, path.name).rename(path)
    except (OSError, ValueError) as error:
        raise PsgdsimError(f"{path}: cannot be written: {getattr(error, 'strerror', None) or error}") from None


def _require_new(path: Path) -> None:
    if path.exists():
        raise ScenarioError(
            f"{path}: exists; an export never overwrites: choose another {cli_or_python('--out', 'out=')} or remove it"
        )
    check_output(path)


def _personal_params(run: StoredRun, task: Task, client: str) -> Params:
    """Return the parameters of a client, given by name or rank, and log which client was chosen."""
    world_size = run.summary["world_size"]
    named = run.clients or task_metadata(task, world_size).ranks
    ranks = {str(rank): rank for rank in range(world_size)}
    known = named if named.keys() & ranks.keys() else named | ranks
    if client not in known and named:
        raise ScenarioError(f"{run.folder}: client: no client is called {client!r}; {name_hint(client, named)}")
    if client not in known:
        raise ScenarioError(f"{run.folder}: client: expected a rank of 0 to {world_size - 1}; got {client}")
    if names := [name for name, rank in named.items() if rank == known[client]]:
        logger.info(f"the personal model of rank {known[client]}, which has the data of {format_list(names)}")
    return run.client_params(client if client in run.clients else known[client])


def _export_metadata(run: StoredRun, task: Task, to: str, client: int | str | None) -> ModelMetadata:
    """Return the model metadata of an export, without the clients' names."""
    prepared = task.model.setup.prepared
    metadata = replace(
        task_metadata(task),
        has_units=prepared is not None and to in prepared.formats_with_units,
        stages=run_metadata(run.folder).stages,
    )
    # Local parameters get no noise.
    return metadata if client is None else metadata.after(TrainingStage(run.summary["steps"]))


def _write_metadata(path: Path, task: Task, metadata: ModelMetadata, unscaled: UnscaledModel) -> None:
    """Add the model metadata to an export."""
    if path.is_dir():
        (path / model_metadata.METADATA_FILE).write_text(metadata.as_json(), encoding="utf-8")
    else:
        needs_scaled_pixels = unscaled.inputs is None and metadata.inputs is None
        weights.write_metadata(path, metadata, unscaled.layers, input_moments(task) if needs_scaled_pixels else None)
    if any(stage.noise and stage.is_seeded for stage in metadata.stages):
        warn("privacy", "the model is not private: a run with seeded noise, such as a simulation, has trained it")


def _report_scales(task: Task, metadata: ModelMetadata, unscaled: UnscaledModel, *, is_file: bool) -> None:
    """Log how an export takes its inputs and gives its outputs; a folder has an image processor for its pixels."""
    moments = input_moments(task) if is_file else None
    if unscaled.inputs is not None:
        inputs = "pixels from 0 to 1" if task.dataset.pixel_unit is None else "the values of your arrays"
        inputs = inputs if metadata.inputs is None else f"unscaled {format_list(metadata.inputs.names)}"
        logger.info(f"its first layer has the run's scaling, so it takes {inputs}")
    elif moments is not None:
        means, spreads = (format_list([f"{value:.6g}" for value in moment]) for moment in moments)
        warn(
            "export-differs",
            f"no layer can take over the scaling of its inputs: subtract {means} and divide by {spreads}, as its "
            "metadata says. A PyTorch run's `module()` does that itself, also after `torch.jit.script`",
        )
    if is_file and shifted_labels(task):
        classes = format_list(metadata.classes)
        warn("export-differs", f"its outputs are the classes {classes}, in this order, so an index is not the label")
    elif is_file and metadata.classes:
        logger.info(f"its outputs are the classes {format_list(metadata.classes)}, in this order")
    if metadata.target is not None and (metadata.has_units or unscaled.target is not None):
        logger.info(f"its last layer undoes scale_target, so it gives {metadata.target.names[0]} itself")
    elif metadata.target is not None:
        warn("export-differs", scaled_outputs_note(metadata.target))
