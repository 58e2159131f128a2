"""Export existing runs and sweeps to experiment trackers, and a run's model to other libraries."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from psgdsim.base.errors import PsgdsimError, ScenarioError, nearest
from psgdsim.base.log import logger, messages_to
from psgdsim.base.types import Params
from psgdsim.base.wording import for_caller
from psgdsim.models import weights
from psgdsim.models.base import Model
from psgdsim.runs.results import RunResult, load_run, personal
from psgdsim.runs.results.read import objects_for
from psgdsim.runs.results.trained import task_of, with_state
from psgdsim.runs.sweeps import load_sweep
from psgdsim.runs.sweeps.table import TABLE
from psgdsim.runs.tracking.follow import follow
from psgdsim.runs.tracking.trackers import check
from psgdsim.scenario.parts.local_code import holding_code
from psgdsim.scenario.reading.objects import Data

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


@holding_code
def save_model(
    folder: str | os.PathLike[str],
    out: str | os.PathLike[str],
    to: str = "safetensors",
    *,
    model: Model | None = None,
    data: Data | None = None,
    best: bool = False,
    client: int | None = None,
    announce: Callable[[str], None] | None = None,
) -> None:
    """Save the final model of a run, with its frozen parameters and the running means that it was evaluated with.

    The model is built again, so the run's data, plugins and initial weights must be where its scenario says. A folder
    for `transformers` or `peft` also gets the tokenizer or the image processor, and the class names. It is loaded again
    with that library, and kept only if its outputs are those of the trained model.

    Args:
        folder: the run folder.
        out: the file (for `safetensors`) or the folder to create.
        to: `safetensors` for all arrays of any model by name, a PyTorch module's as in its `state_dict`;
            `hugging_face` for a folder that `transformers` loads; `peft` for the LoRA adapter alone. The first two have
            the adapters merged into their matrices.
        model: the object that the run was given, if that cannot be imported.
        data: likewise.
        best: whether to save the best evaluated model instead; the run needs `evaluate.keep_best`.
        client: the rank whose personal model to save instead; the run needs `strategy.local_parameters`.
        announce: called with each line about what was checked, and how to load the export.

    Raises:
        PsgdsimError: the run has no such model, its initial weights have changed, the export fails its check, or `out`
            exists or cannot be written.

    Example:
        >>> import psgdsim
        >>> psgdsim.save_model("runs/lora", "adapter", to="peft")  # doctest: +SKIP
    """
    if to not in FORMATS:
        raise ScenarioError(f"no format is called {to!r}; {nearest(to, FORMATS)}")
    run, path = load_run(folder), Path(out)
    if path.exists():
        raise ScenarioError(
            f"{path}: exists; an export never overwrites: choose another {for_caller('--out', 'out=')} or remove it"
        )
    with messages_to(announce):
        params = _chosen_params(run, client, best=best)
    task = task_of(run.folder, objects_for(folder, model, data), needs_data=to != "safetensors")
    prepared = task.model.setup.prepared
    writers = {"safetensors": lambda arrays, file: weights.save(file, arrays)} if prepared is None else prepared.writers
    if to not in writers:
        raise ScenarioError(f"{run.folder}: the format {to} needs {FORMATS[to]}; this run has {', '.join(writers)}")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=f".{path.name}.", dir=path.parent) as beside, messages_to(announce):
            writers[to](with_state(run.folder, task, params), Path(beside, path.name))
            Path(beside, path.name).rename(path)
    except (OSError, ValueError) as error:
        raise PsgdsimError(f"{path}: cannot be written: {getattr(error, 'strerror', None) or error}") from None


def _chosen_params(run: RunResult, client: int | None, *, best: bool) -> Params:
    """Return the parameters to export."""
    if client is not None and best:
        raise ScenarioError("expected either the best model or a client's; a run keeps only the last personal models")
    if client is not None:
        return run.client_params(client)
    if (file := run.folder / personal.FILE).exists() and personal.parameters_of(personal.read(file)):
        client_flag = for_caller("--client", "client=")
        logger.warning(
            f"the server's model has the initial values of local_parameters; {client_flag} saves a personal one"
        )
    return run.best_params if best else run.params
