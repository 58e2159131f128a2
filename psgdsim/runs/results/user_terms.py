"""Give a run's PyTorch module all that the run has done to its inputs and targets."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from psgdsim.base.io.model_metadata import ColumnScale
from psgdsim.base.lazy import LazyModule, jax, np
from psgdsim.base.output.log import warn
from psgdsim.core.task import Task
from psgdsim.data.base import Dataset
from psgdsim.data.source import DataProvenance
from psgdsim.data.tabular.frames import UNNAMED_INDEX
from psgdsim.data.tabular.new_rows import FrameEncoder, SeriesKeys
from psgdsim.data.tabular.summary import input_scale_of
from psgdsim.models import layers
from psgdsim.models.pytorch import user_samples
from psgdsim.models.pytorch.tensors import channels_first, to_tensor, torch

sample_layers: Any = LazyModule("psgdsim.models.pytorch.sample_layers")

_TYPED_FILE: Final = re.compile(r"\.(arrow|parquet|feather|json|ndjson)", re.IGNORECASE)

MAX_LABEL: Final = 1000
"""Larger whole numbers, such as years, are names of classes, and no indices of outputs."""


def with_user_terms(module: Any, task: Task, data_keys: Mapping[str, Any]) -> Any:
    """Return a task's module, with hooks that take the user's samples and give the user's targets."""
    inputs: user_samples.ArrayInputs | None
    if task.dataset.is_as_passed:
        inputs = _passed_inputs(task)
    elif task.dataset.input_columns:
        inputs = _table_inputs(task, data_keys)
    else:
        inputs = _image_inputs(task, data_keys) or _pair_inputs(module, task)
    return user_samples.with_hooks(module, inputs, _output_layer(module, task))


def scaled_outputs_note(scale: ColumnScale) -> str:
    """Return a note on how to convert a model's scaled outputs to the target's units."""
    return f"its outputs are scaled: {scale.names[0]} = {scale.means[0]:.9g} + {scale.spreads[0]:.9g} * output"


def _passed_inputs(task: Task) -> user_samples.ArrayInputs:
    layer = _number_type(task)
    if (shape := _image_shape(task)) is not None:
        layer = torch.nn.Sequential(layer, sample_layers.ChannelsFirst(shape))
    return user_samples.ArrayInputs(layer)


def _pair_inputs(module: Any, task: Task) -> user_samples.ArrayInputs | None:
    """Return the conversion of a `Dataset`'s inputs; None if they need none, so that the module stays a plain one."""
    reader = task.dataset.reader
    if reader is None or task.dataset.has_batches:
        return None
    is_unchanged = reader.tensor_dtype in (torch.int64, user_samples.float_parameter(module).dtype)
    return None if is_unchanged else user_samples.ArrayInputs(_number_type(task))


def _number_type(task: Task) -> Any:
    return sample_layers.NumberType(has_floats=task.dataset.train_inputs.dtype.kind == "f")


def _table_inputs(task: Task, data_keys: Mapping[str, Any]) -> user_samples.TableInputs:
    data = task.dataset
    scale = data.input_scale or input_scale_of(data.input_columns)
    first_number = 0 if data_keys.get("as_passed") else 1
    source = data.source or DataProvenance()
    encoder = FrameEncoder(
        data.input_columns,
        scale.names,
        first_number,
        _series_keys(data, data_keys),
        source.date_orders,
        is_from_text=not any(
            _TYPED_FILE.search(name) for name in source.files.get("train", [data_keys.get("path", "")])
        ),
        incomplete=tuple(source.filled),
    )
    layer = sample_layers.ScaleColumns(scale, is_scaled=data.input_scale is not None)
    return user_samples.TableInputs(layer, scale.names, encoder)


def _series_keys(data: Dataset, data_keys: Mapping[str, Any]) -> SeriesKeys | None:
    if data.source is None or not data_keys.get("window"):
        return None
    target = data.source.target.partition("; groups by ")[0].removesuffix(", a number")
    time = data.source.time_column or data_keys.get("sort_by")
    if data.sites and time is None:  # only the sites know by which column they have sorted
        time = next((column.name for column in data.input_columns if column.kind == "date"), UNNAMED_INDEX)
    return SeriesKeys(data_keys["window"], target, data_keys.get("group"), time or None)


def _image_inputs(task: Task, data_keys: Mapping[str, Any]) -> user_samples.ImageInputs | None:
    data = task.dataset
    shift, spread = data.pixel_moments
    is_standardized = bool(np.any(shift) or np.any(np.not_equal(spread, 1)))
    is_checkpoint = not task.model.facts.takes_arrays  # its own image processor gives floats with channels first
    resizes = bool(data_keys.get("size") or data_keys.get("grey"))
    if not is_standardized and (is_checkpoint or not (data.pixel_unit or resizes)):
        return None
    steps = [sample_layers.ScalePixels(None if is_checkpoint else data.pixel_unit)]
    if (shape := _image_shape(task)) is not None:
        steps.append(sample_layers.ChannelsFirst(shape))
        if resizes:
            steps.append(sample_layers.ResizeImages(shape))
        steps.append(sample_layers.StandardizeChannels(shift, spread))
    return user_samples.ImageInputs(torch.nn.Sequential(*steps))


def _image_shape(task: Task) -> tuple[int, int, int] | None:
    """Return `(channels, height, width)` of the module's inputs; None if it gets the samples' own axes."""
    prepared = task.model.setup.prepared
    if prepared is None or not prepared.gets_channels_first:
        return None
    height, width, channels = (*task.dataset.input_shape, 1)[:3]
    return channels, height, width


def _output_layer(module: Any, task: Task) -> Any | None:
    scale = task.dataset.target_scale
    if scale is not None and _predicts_the_target(module, task):
        return sample_layers.InTargetUnits(scale)
    if scale is not None:
        warn("export-differs", scaled_outputs_note(scale))
    if (labels := shifted_labels(task)) is None:
        return None
    prepared = task.model.setup.prepared
    return sample_layers.AtLabels(labels, are_probabilities=prepared is not None and prepared.gives_probabilities)


def shifted_labels(task: Task) -> list[int] | None:
    """Return the label of each output of a user's classifier, if these are indices, but not 0, 1, 2 and so on."""
    names = task.dataset.class_names
    has_class_logits = task.model.loss is layers.cross_entropy and task.model.own_loss is None
    if not (has_class_logits and task.model.facts.takes_arrays and names and all(map(str.isdecimal, names))):
        return None
    labels = list(map(int, names))
    are_indices = max(labels) <= MAX_LABEL and len(set(labels)) == len(labels)
    return labels if are_indices and labels != list(range(len(labels))) else None


def _predicts_the_target(module: Any, task: Task) -> bool:
    """Return whether the model's output is one number per sample; more have a meaning that only the user knows."""
    inputs = task.dataset.train_inputs[task.dataset.trial_ids(np.arange(2))]
    if task.model.own_loss is None:
        return bool(jax.eval_shape(task.model.apply, task.backward.shapes, inputs).size == len(inputs))
    outputs = module_outputs(module, task, inputs)
    return outputs is not None and outputs.size == len(inputs)


def module_outputs(module: Any, task: Task, inputs: np.ndarray) -> np.ndarray | None:
    """Return the outputs of a module without hooks for rows of a task's data; None if only its loss can call it."""
    prepared, like = task.model.setup.prepared, next(module.parameters())
    batch = to_tensor(np.asarray(inputs)).to(like)
    try:
        with torch.no_grad():
            result = module(channels_first(batch) if prepared and prepared.gets_channels_first else batch)
        return np.asarray(getattr(result, "logits", result).float().cpu().numpy())
    except Exception:  # the user's code may raise anything
        return None
