"""The large model whose clock a small model runs on (`timed_as`)."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Final

from psgdsim.base.arrays.layout import matrix_shape
from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax
from psgdsim.codecs.oriented import adapt_to_layout
from psgdsim.codecs.shapes import size_ratio
from psgdsim.core.evaluation import MetricSet
from psgdsim.core.task import Task
from psgdsim.data.synthetic import none
from psgdsim.models.sized import transformer_shape
from psgdsim.scenario.building.large_tuning import LargeTuning, large_tuning, tuned_sized
from psgdsim.scenario.codec_facts import has_rank, scale_ranks
from psgdsim.scenario.fitting.parts import fitted
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, read_spec

MAX_COMPRESSION_GAP: Final = 3
"""A codec that compresses one model this many times more than the other gets a warning."""


@dataclass(frozen=True)
class LargeModel:
    """The arguments of the `sized` model that sets a run's clock, and the size of the model that is trained.

    Attributes:
        codec: the large model's codec, if different from the small model's.
        tuning: the large model's trained part; None if no parameter is frozen.
    """

    parameters: int
    dtype: Any
    layers: int
    width: int
    small_parameters: int
    codec: PartSpec | None = None
    tuning: LargeTuning | None = None

    def task(self, small: Task) -> Task:
        """Return a task with this model, and the small task's blocks of samples, optimizer, codec and schedule."""
        model = tuned_sized(self.parameters, self.dtype, self.layers, self.width, self.tuning)
        # Groups name the small model's arrays, and change no time.
        optimizer = replace(small.optimizer, groups=()) if small.optimizer.groups else small.optimizer
        dataset = replace(none(1).load(small.seed), drop_last=small.dataset.drop_last)
        codec = small.codec if self.codec is None else self.codec.build()
        return small.derived(model=model, optimizer=optimizer, codec=codec, dataset=dataset, measures=MetricSet())

    def widening(self, small: Task) -> float:
        """Return the width of the large model's trained matrices divided by the small model's."""
        width = self.width if self.tuning is None else model_width(self.task(small))
        return width / model_width(small)

    def compression(self, small: Task) -> tuple[float, float] | None:
        """Return the compression ratios of the small and the large model; None without a codec."""
        if small.codec.is_identity:
            return None
        try:
            return _compression_ratio(small), _compression_ratio(self.task(small))
        except (CodecError, ZeroDivisionError):
            return None

    def summary(self, small: Task) -> dict[str, Any]:
        """Return the entry of `summary.json`."""
        entry = {name: value for name, value in vars(self).items() if name not in ("codec", "tuning")}
        if ratios := self.compression(small):
            entry["compression"] = dict(zip(("small", "large"), ratios, strict=True))
        return entry


def _compression_ratio(task: Task) -> float:
    return 1 / size_ratio(adapt_to_layout(task.codec, task.model.layout), task.backward.shapes)


def model_width(task: Task) -> int:
    """Return the width of a model: the highest rank that any weight matrix can have."""
    shapes = (leaf.shape for leaf in jax.tree.leaves(task.backward.shapes))
    return max((min(matrix_shape(shape)) for shape in shapes if len(shape) > 1), default=1)


def large_model(scenario: Scenario, task: Task) -> LargeModel | None:
    """Return the model of `timed_as`; None without that key, or if the key describes the scenario's own model."""
    section = scenario.timed_as
    if section is None:
        return None
    leaves = jax.tree.leaves(task.backward.shapes)
    small_size = sum(leaf.size for leaf in leaves)
    is_same = section.parameters == small_size and all(leaf.dtype.name == section.dtype for leaf in leaves)
    if is_same and section.layers is None and section.width is None and scenario.strategy.build().models.shard is None:
        return None
    layers, width = transformer_shape(section.parameters, section.layers, section.width)
    large = LargeModel(section.parameters, section.dtype, layers, width, small_size, tuning=large_tuning(task))
    if not (section.scale_rank and has_rank(scenario.codec)):
        return large
    scaled = scale_ranks(fitted(scenario).codec, large.widening(task))
    return replace(large, codec=read_spec(FAMILIES["codecs"], scaled.document()))  # validates the new ranks


def describe_sizes(scenario: Scenario, large: LargeModel) -> str:
    """Describe the large model that is timed, the small model that is trained, and the assumed shape."""
    unset = [f"timed_as.{key}" for key in ("layers", "width") if getattr(scenario.timed_as, key) is None]
    assumed = f" (assumed, as in a transformer; set {' and '.join(unset)})" if unset else ""
    return (
        f"timed_as: times and bytes are those of {large.parameters:,} {large.dtype} parameters in {large.layers} "
        f"layers of width {large.width}{assumed}; losses and accuracies are those of the small model, of "
        f"{large.small_parameters:,} parameters"
    )


def describe_tuning(task: Task, large: LargeModel) -> str | None:
    """Describe the parameters that the large model sends, if the small model has frozen parameters."""
    prepared = task.model.setup.prepared
    if prepared is None or not prepared.num_frozen:
        return None
    if large.tuning is None:
        return (
            "timed_as: the large model sends all its parameters, although the small one has frozen ones; set "
            "model.trainable or model.lora to freeze both"
        )
    num = sum(leaf.size for leaf in jax.tree.leaves(large.task(task).backward.shapes))
    return f"timed_as: the large model trains and sends {num:,} parameters (assumed: {large.tuning})"


def describe_large(scenario: Scenario, task: Task, large: LargeModel) -> tuple[str | None, ...]:
    """Return all notes that a run prints about the large model."""
    return describe_sizes(scenario, large), describe_tuning(task, large), describe_compression(scenario, task, large)


def describe_compression(scenario: Scenario, task: Task, large: LargeModel) -> str | None:
    """Describe the compression of both models, if the codec has a rank or the ratios differ greatly."""
    if (ratios := large.compression(task)) is None:
        return None
    line = "timed_as: the codec compresses the small model {:.3g} times and the large one {:.3g} times".format(*ratios)
    if large.codec is not None:
        return f"{line}; its rank is {large.widening(task):.3g} times as high there"
    if max(ratios) < MAX_COMPRESSION_GAP * min(ratios):
        return None
    line += ", so the losses say little about the messages that are timed"
    if has_rank(scenario.codec):
        return f"{line}; set timed_as.scale_rank: true"
    if scenario.timed_as is not None and scenario.timed_as.scale_rank:
        return f"{line}; timed_as.scale_rank has no effect, because the codec has no parameter that its rank_key names"
    return line
