"""The trained part of the large model of `timed_as`, if the small model has `lora` or `trainable`.

The patterns of both keys name arrays of the small model, so only the adapters' rank and the trained share carry over.
"""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import np
from psgdsim.base.types import Array, Params
from psgdsim.core.task import Task
from psgdsim.models.base import Model, ModelContext
from psgdsim.models.frozen import tuned
from psgdsim.models.sized import Dtype, sized
from psgdsim.models.tuning import Lora, Tuning, dotted_name

_TRAINED: Final = "trained"


class LargeTuning(NamedTuple):
    """The adapters of the large model, and the trained share of the base parameters."""

    lora: Lora | None
    share: float

    def __str__(self) -> str:
        parts = []
        if self.lora is not None:
            parts.append(f"one adapter of rank {self.lora.rank} per layer, whatever lora.targets names")
        if self.share:
            parts.append(f"{100 * self.share:.3g} % of its own parameters, as trainable selects in the small one")
        return ", and ".join(parts)


def large_tuning(small: Task) -> LargeTuning | None:
    """Return the trained part of the large model; None if all parameters are trained."""
    tuning = small.model.setup.tuning
    prepared = small.model.setup.prepared
    if not tuning.freezes or prepared is None or not prepared.num_frozen:
        return None
    lora = tuning.lora and tuning.lora.model_copy(update={"targets": ("layers.*",), "dropout": 0.0})
    if tuning.trainable is None:
        return LargeTuning(lora, 0.0)
    trained = prepared.num_trained - (0 if lora is None else _num_in_adapters(small))
    return LargeTuning(lora, trained / (trained + prepared.num_frozen))


def _num_in_adapters(task: Task) -> int:
    return sum(leaf.size for name, leaf in trees.named_leaves(task.backward.shapes) if ".lora_" in dotted_name(name))


@functools.lru_cache(maxsize=16)  # runs with the same model share its traced functions
def tuned_sized(parameters: int, dtype: Dtype, layers: int, width: int, tuning: LargeTuning | None) -> Model:
    """Return a model like `sized`, of which strategies see only the trained part."""
    model = sized(parameters, dtype, layers, width)
    if tuning is None:
        return model
    if tuning.share:
        trained = round(tuning.share * parameters)
        model = _join_submodels(
            *(_sized_submodel(max(1, num), dtype, layers, width) for num in (parameters - trained, trained))
        )
    keys = Tuning(trainable=(_TRAINED,) if tuning.share else None, lora=tuning.lora)
    return tuned(replace(model, setup=replace(model.setup, tuning=keys)), ModelContext(np.zeros(1), None, 1))


def _sized_submodel(parameters: int, dtype: Dtype, layers: int, width: int) -> Model:
    """Spread `parameters` over all layers, in narrower matrices if there are too few for the full width."""
    layers = min(layers, parameters)
    return sized(parameters, dtype, layers, min(width, parameters // layers))


def _join_submodels(frozen: Model, trained: Model) -> Model:
    def init(*arguments: Any) -> Params:
        return frozen.init(*arguments) | {_TRAINED: trained.init(*arguments)}

    def apply(params: Params, inputs: Array) -> Array:
        return trained.apply(params[_TRAINED], frozen.apply(params, inputs))

    return replace(frozen, init=init, apply=apply, stages=())
