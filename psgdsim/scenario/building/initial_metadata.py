"""The metadata (classes, scales, privacy) of a scenario's initial weights, and data aligned to match."""

from __future__ import annotations

import copy
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io import model_metadata
from psgdsim.base.io.file_list import checked
from psgdsim.base.io.model_metadata import ColumnScale, ModelMetadata, TrainingStage
from psgdsim.base.lazy import np
from psgdsim.core.task import Task
from psgdsim.data.base import Dataset
from psgdsim.data.streams import StreamedRows
from psgdsim.models import hub, weights
from psgdsim.scenario.building.earlier_run import is_pretrained
from psgdsim.scenario.spec import PartSpec
from psgdsim.scenario.stored import scenario_data


def initial_metadata_of(model: PartSpec) -> ModelMetadata:
    """Return the metadata of a model's `weights`, or else of the checkpoint; empty if psgdsim wrote neither.

    Raises:
        ValueError: the metadata cannot be read.
    """
    stored = _weights_metadata(model.build().setup.tuning.weights)
    if stored is None and is_pretrained(model):
        stored = model_metadata.read_metadata(
            hub.model_folder(str(model.parameters["name"]), model.parameters.get("revision"))
        )
    return stored or ModelMetadata()


def _weights_metadata(source: object, visited: tuple[Path, ...] = ()) -> ModelMetadata | None:
    if not isinstance(source, str) or source == weights.ZEROS or not Path(source).exists():
        return None
    path = Path(source).absolute()
    if (stored := weights.read_metadata(path)) is not None:
        return stored
    run = weights.enclosing_run_folder(path)
    if run is not None and run not in visited:
        return run_metadata(run, visited)
    return model_metadata.read_metadata(path if path.is_dir() else path.parent)


def run_metadata(folder: Path, visited: tuple[Path, ...] = ()) -> ModelMetadata:
    """Return a run's model metadata, stored or else derived from this and earlier runs' summaries."""
    checked(folder / model_metadata.METADATA_FILE)
    if (stored := model_metadata.read_metadata(folder)) is not None:
        return stored
    try:
        summary = json.loads(checked(folder / "summary.json").read_bytes())
        earlier = (
            _weights_metadata(scenario_data(folder)["model"].get("weights"), (*visited, folder.absolute()))
            or ModelMetadata()
        )
        classes = summary.get("data", {}).get("classes", {"count": 0, "names": []})
        names = classes["names"] if len(classes["names"]) == classes["count"] else ()
        return ModelMetadata(classes=tuple(names), stages=earlier.stages).after(TrainingStage.from_summary(summary))
    except (OSError, LookupError, TypeError, ValueError, PsgdsimError):
        return ModelMetadata(stages=(TrainingStage(1),))  # nothing shows that it was private


def align_dataset(start: ModelMetadata, data: Dataset) -> Dataset:
    """Return data with the classes, columns and scales that a model was trained with, for the same answers."""
    if start.is_plain:
        return data
    data = replace(data, source=copy.deepcopy(data.source))  # a plugin may return the same data again
    return _align_target(_align_inputs(_align_classes(data, start.classes), start.inputs), start)


def _align_classes(data: Dataset, outputs: tuple[str, ...]) -> Dataset:
    source, order = data.source, model_metadata.match_classes(data.class_names, outputs)
    if source is None or len(outputs) != len(order):
        return data
    source.classes = [name for _, name in sorted(zip(order, data.class_names, strict=True))]
    if order == sorted(order):
        return data
    source.class_counts = [counts for _, counts in sorted(zip(order, source.class_counts, strict=False))]
    source.guess("the classes are in the order of the initial weights' outputs")
    train, test = (np.array(order, np.int32)[split[:]] for split in (data.train_targets, data.test_targets))
    return replace(data, train_targets=train, test_targets=test)


def _align_inputs(data: Dataset, scale: ColumnScale | None) -> Dataset:
    current, source = data.input_scale, data.source
    if source is None or scale is None or scale == current:
        return data
    if current is None or sorted(scale.names) != sorted(current.names):
        return data
    source.guess("the inputs have the order and the scale that the initial weights were trained with")
    train, test = (_rescale_columns(split, current, scale) for split in (data.train_inputs, data.test_inputs))
    return replace(data, train_inputs=train, test_inputs=test, input_scale=scale)


def _align_target(data: Dataset, start: ModelMetadata) -> Dataset:
    current = data.target_scale
    source = data.source
    scale = start.target
    if source is None or scale is None or scale == current:
        return data
    if current is None and not start.has_units and source.target == f"{scale.names[0]}, a number":
        current = ColumnScale(scale.names, (0.0,), (1.0,))  # the weights predict a scaled target
    if current is None or current.names != scale.names:
        return data
    source.guess("the target has the scale that the initial weights were trained with")
    train, test = (_rescale_columns(split, current, scale) for split in (data.train_targets, data.test_targets))
    return replace(data, train_targets=train, test_targets=test, target_scale=scale)


def _rescale_columns(rows: Any, old: ColumnScale, new: ColumnScale) -> Any:
    if isinstance(rows, StreamedRows):
        return StreamedRows(lambda ids: _rescale_columns(rows[ids], old, new), np.arange(len(rows)))
    places = {name: place for place, name in enumerate(old.names)}
    order = [places[name] for name in new.names]
    factor = np.take(old.spreads, order) / new.spreads
    offset = (np.take(old.means, order) - new.means) / new.spreads
    columns = rows if rows.ndim == 1 else rows.take(order, axis=-1)
    return columns * factor.astype(np.float32) + offset.astype(np.float32)


def task_metadata(task: Task, num_clients: int = 0) -> ModelMetadata:
    """Return a model's metadata before the first step; pass `num_clients` if each worker has one block."""
    data, prepared = task.dataset, task.model.setup.prepared
    return ModelMetadata(
        classes=(prepared and prepared.classes) or data.class_names,
        clients=_client_groups(task, num_clients),
        inputs=data.input_scale,
        target=data.target_scale,
        stages=task.inherited.stages,
    )


def groups_of_blocks(task: Task, num_blocks: int) -> list[np.ndarray]:
    """Return the named groups that have samples in each block; nothing if the data has none."""
    data = task.dataset
    if not data.group_names or data.train_groups is None or data.sites:
        return []
    return [np.unique(data.train_groups[task.blocks(num_blocks).shard(block)]) for block in range(num_blocks)]


def are_groups_unsplit(groups: list[np.ndarray]) -> bool:
    """Return whether each group is in only one block."""
    return bool(groups) and len(np.unique(np.concatenate(groups))) == sum(map(len, groups))


def _client_groups(task: Task, world_size: int) -> tuple[tuple[str, ...], ...]:
    if task.dataset.sites:
        return tuple((site.name,) for site in task.dataset.sites) if world_size else ()
    groups, names = groups_of_blocks(task, world_size), task.dataset.group_names
    return tuple(tuple(names[group] for group in block) for block in groups) if are_groups_unsplit(groups) else ()
