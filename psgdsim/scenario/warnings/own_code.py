"""Warnings about the user's models, data, codecs and strategies."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.base.output.diagnostics import Diagnostic, no_effect
from psgdsim.base.parts.aliases import aliases_of
from psgdsim.base.user_code.content_hash import factory_digest
from psgdsim.base.user_code.functions import code_names
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.codecs.base import Codec
from psgdsim.core.task import Task
from psgdsim.core.trace import Outcome
from psgdsim.data.blocks.stream_order import StreamOrder
from psgdsim.models.base import Model
from psgdsim.models.tuning import format_names
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.spec import iter_specs, parameters_model

MAX_OVERCOUNT: Final = 0.05
"""The share by which short batches may inflate the count of samples without a warning."""

MAX_COMPARED_BATCHES: Final = 2000
"""The most batches in which a repetition is sought."""


def _lost_codec_properties(experiment: Experiment) -> str | None:
    """Warn if a user's codec contains another, and drops a property of it that changes bytes or values."""
    scenario = experiment.scenario
    for spec in iter_specs([scenario.codec, scenario.strategy]):
        if spec.part.family != "codec" or spec.part.is_built_in:
            continue
        nested = [*iter_specs([*spec.parameters.values()])]
        deeper = {id(inner) for each in nested for inner in iter_specs([*each.parameters.values()])}
        for inner in (each for each in nested if each.part.family == "codec" and id(each) not in deeper):
            if lost := _dropped_properties(spec.build(), inner.build()):
                passed = ", ".join(f"{name}=inner.{name}" for name in lost)
                return Diagnostic(
                    "replaced-setting",
                    f"codec: {spec.kind} drops {format_list(lost)} of {inner.kind}, which then has other bytes or "
                    f"values than alone; return Codec(..., {passed})",
                    "codec",
                )
    return None


def _dropped_properties(outer: Codec, inner: Codec) -> list[str]:
    names = [] if outer.is_on_host else ["pack", "unpack"]  # on the host, a payload may have any size
    if not is_built_in(outer.encode):  # `flat` drops these on purpose
        names += ["is_structured", "is_oriented"]
    return [name for name in names if getattr(inner, name) and not getattr(outer, name)]


def _repeated_masks(experiment: Experiment) -> str | None:
    """Warn if a user's strategy never passes `task.draws`, although its batches recur."""
    strategy, task = experiment.strategy, experiment.task
    if experiment.scenario.strategy.part.is_built_in or not task.model.is_random:
        return None
    _, functions = factory_digest((strategy.worker, strategy.server))
    names = {name for function in functions for name in code_names(function.__code__)}
    if "gradients" not in names or "draws" in names:
        return None
    has_repeats = _has_repeated_batch(task, experiment.world_size) if "ids" in names else "shard" in names
    if not (has_repeats and _draws_in_training(task.model)):
        return None
    return Diagnostic(
        "training-flags",
        "strategy: a batch that recurs gets the same dropout mask or augmentation each time; append "
        "*task.draws(step) to the arguments of task.gradients",
        "strategy",
    )


def _draws_in_training(model: Model) -> bool:
    prepared = model.setup.prepared
    if model.setup.augment is None and prepared is not None and prepared.has_random_passes is not None:
        return prepared.has_random_passes()
    return model.noisy_apply is not None or model.setup.augment is not None


def _has_repeated_batch(task: Task, world_size: int) -> bool:
    """Whether a batch of the first worker recurs within two passes over its samples."""
    blocks = task.blocks(world_size)
    if isinstance(blocks, StreamOrder):
        return False
    num = min(2 * math.ceil(len(blocks.shard(0)) / blocks.rows[0]), MAX_COMPARED_BATCHES)
    return len({blocks.ids(step, 0).tobytes() for step in range(1, num + 1)}) < num


def _decayed_unused_parameters(experiment: Experiment) -> str | None:
    """Warn that weight decay shrinks the parameters that PyTorch's optimizers would skip."""
    prepared = experiment.task.model.setup.prepared
    if prepared is None or prepared.own_round is not None or not _has_weight_decay(experiment):
        return None
    if not (names := prepared.unused_parameters()):
        return None
    return (
        f"model: a trial step does not use {format_names(names, 3)}; unlike in PyTorch, weight decay still shrinks "
        "such parameters. If they are never used, freeze them with requires_grad_(False) or model.trainable"
    )


def _has_weight_decay(experiment: Experiment) -> bool:
    prepared, optimizer = experiment.task.model.setup.prepared, experiment.task.optimizer
    if prepared is not None and prepared.optimizer is not None:
        return any(group.get("weight_decay") for group in prepared.optimizer(optimizer.learning_rate)[0].param_groups)
    has_own_decay = any(group.weight_decay for group in optimizer.groups)
    return has_own_decay or bool(experiment.scenario.optimizer.parameters.get("weight_decay"))


def _default_unlike_pytorch(experiment: Experiment) -> str | None:
    """Tell the user of a PyTorch model about an optimizer's default that differs from PyTorch's."""
    model, spec = experiment.task.model, experiment.scenario.optimizer
    if model.host is None or model.facts.of_optimizer is not None:
        return None
    for key, library_default in aliases_of(spec.part.factory).library_defaults.items():
        if (value := spec.parameters[key]) == parameters_model(spec.part).model_fields[key].default:
            text = f"the default {key} of {spec.kind} is {value} here, but {library_default}"
            return Diagnostic("spelling", text, f"optimizer.{key}")
    return None


def _shuffled_periods(experiment: Experiment) -> str | None:
    source = experiment.task.dataset.source
    if experiment.scenario.data.partition.kind != "contiguous" or source is None or not source.is_shuffled:
        return None
    return no_effect("data.partition", "as contiguous, because the table's rows are shuffled; set data.in_order: true")


def _short_batches_counted_as_full(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if the last batches of streams have inflated the count of samples; local epochs count them exactly."""
    order = getattr(experiment.task.dataset, "order", None)
    if not isinstance(order, StreamOrder) or experiment.strategy.steps.has_epochs:
        return None
    steps = max((report.rows[-1]["step"] for report in outcome.reports[: len(order.lengths)] if report.rows), default=0)
    batches = steps * experiment.task.accumulation
    counted = batches * order.batch_size * len(order.lengths)
    lengths = [length for length in order.lengths if length and length.batches]
    missing = sum(batches // length.batches * (order.batch_size - length.last_batch_size) for length in lengths)
    if missing <= MAX_OVERCOUNT * (counted - missing):
        return None
    return (
        f"data: the short last batch of a pass counts as full, so samples and throughput are "
        f"{100 * missing / (counted - missing):.0f} % too high; give the DataLoader drop_last=True, or choose a "
        "batch_size that divides its samples"
    )


CHECKS_BEFORE: Final[dict[Callable[[Experiment], str | None], str]] = {
    _lost_codec_properties: "replaced-setting",
    _repeated_masks: "training-flags",
    _decayed_unused_parameters: "suspect-model",
    _default_unlike_pytorch: "spelling",
    _shuffled_periods: "no-effect",
}

CHECKS_AFTER: Final[dict[Callable[[Experiment, Outcome], str | None], str]] = {
    _short_batches_counted_as_full: "batch-size-mismatch",
}
