"""The arrays of a run's model for samples and targets in the user's own units, as an export has them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.models import scaling_layers
from psgdsim.runs.results.user_terms import module_outputs

_NUM_SAMPLES: Final = 32


class UnscaledModel(NamedTuple):
    """A model's arrays, and the layers that have taken over the scales; None where there is no such layer."""

    params: Params
    inputs: scaling_layers.ScalingLayer | None = None
    target: scaling_layers.ScalingLayer | None = None

    @property
    def layers(self) -> list[scaling_layers.ScalingLayer]:
        """The layers, in the order in which they were applied."""
        return [layer for layer in (self.inputs, self.target) if layer is not None]


def input_moments(task: Task) -> scaling_layers.Moments | None:
    """Return what a run subtracts from each column or channel, and by what it divides; None if it changes none."""
    data = task.dataset
    moments: Sequence[Any] = [np.multiply(moment, data.pixel_unit or 1) for moment in data.pixel_moments]
    if data.input_scale is not None:
        moments = data.input_scale[1:]
    means, spreads = (tuple(np.ravel(moment).tolist()) for moment in np.broadcast_arrays(*moments))
    return (means, spreads) if any(means) or set(spreads) != {1.0} else None


def fold_scales(task: Task, params: Params) -> UnscaledModel:
    """Return a model that needs no scaling, as far as its layers allow; each layer is checked on some samples."""
    data, moments = task.dataset, input_moments(task)
    if (moments is None and data.target_scale is None) or task.model.setup.tuning.lora is not None:
        return UnscaledModel(params)
    ids = np.linspace(0, len(data.train_inputs) - 1, _NUM_SAMPLES).astype(int)
    samples = np.asarray(data.train_inputs[data.trial_ids(ids)])
    if (expected := _outputs(task, params, samples)) is None:
        return UnscaledModel(params)
    first = last = None
    if moments is not None:
        raw = (samples * np.array(moments[1]) + np.array(moments[0])).astype(np.float32)
        candidates = scaling_layers.input_layers(params, *moments)
        if first := scaling_layers.find_layer(candidates, params, lambda arrays: _outputs(task, arrays, raw), expected):
            params, samples = first.apply(params), raw
    if (scale := data.target_scale) is not None:
        candidates = scaling_layers.target_layers(params, scale.means, scale.spreads)
        in_units = scale.means[0] + scale.spreads[0] * expected.astype(float)
        if last := scaling_layers.find_layer(
            candidates, params, lambda arrays: _outputs(task, arrays, samples), in_units
        ):
            params = last.apply(params)
    return UnscaledModel(params, first, last)


def _outputs(task: Task, params: Any, samples: np.ndarray) -> np.ndarray | None:
    prepared = task.model.setup.prepared
    if task.model.own_loss is not None and prepared is not None and prepared.module is not None:
        return module_outputs(prepared.module(params), task, samples)
    outputs = task.model.apply(dict(params), jax.numpy.asarray(samples))
    return np.asarray(jax.tree.leaves(outputs)[0], np.float32)  # a regulariser may follow the scores
