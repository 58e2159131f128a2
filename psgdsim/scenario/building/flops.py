"""The time of a gradient, from a model's parameters and tokens."""

from __future__ import annotations

from typing import Final, NamedTuple

from psgdsim.base.lazy import jax
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.compute_times.base import RECOMPUTED_SHARE
from psgdsim.core.compute_times.devices import DATA_SHEETS
from psgdsim.core.task import Task
from psgdsim.models.sized import transformer_shape
from psgdsim.scenario.building.gradient_work import LAUNCHES_PER_PASS, passes_by_size
from psgdsim.scenario.building.timed_as import LargeModel
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import read_spec

FLOPS_PER_TOKEN: Final = 6
"""The operations of a gradient per parameter and token (Kaplan et al., arXiv 2001.08361, section 2.1)."""

FLOPS_OF_WEIGHT_GRADIENT: Final = 2
"""The part of those that a frozen parameter does not need."""

FLOPS_OF_ATTENTION: Final = 12
"""Attention's FLOPs per block, unit of width and pair of tokens (Chowdhery et al., arXiv 2204.02311, appendix B)."""


class BatchTimeReason(NamedTuple):
    """How the time of a batch follows from a model's size, in two clauses.

    Attributes:
        size: the time, the parameters and the tokens.
        speed: the operations of attention, and the device's rate.
        assumes_tokens: whether the scenario leaves `compute.tokens` unset.
    """

    size: str
    speed: str
    assumes_tokens: bool

    def note(self) -> str:
        """Return the note that a run prints."""
        hint = " (as in this scenario's batch; set compute.tokens)" if self.assumes_tokens else ""
        return f"compute: a batch takes {self.size}{hint}, {self.speed}"


def resolve_flops_by_size(
    scenario: Scenario, task: Task, large: LargeModel | None
) -> tuple[Scenario, BatchTimeReason | None]:
    """Replace `compute: flops` by a constant where XLA cannot count, or tokens are given; add an explanation."""
    compute = scenario.compute.build()
    is_by_size = compute.tokens or compute.context or large or not task.model.facts.has_values
    if compute.flop_rate is None or not is_by_size:
        return scenario, None
    rows = compute.rows or compute.batch_rows(task.global_rows, scenario.world_size)
    tokens = compute.tokens or round(rows * (compute.context or _sequence_length(task) or 1))
    context = compute.context or (compute.tokens and round(compute.tokens / rows)) or None
    parameters = num_parameters(task) if large is None else large.parameters
    has_equal_layers = large is not None or not (task.model.facts.has_values or scenario.model.parameters.get("blocks"))
    attention, attention_note = _attention_flops(context, parameters, task, large, is_sized=has_equal_layers)
    timed_task = task if large is None else large.task(task)
    per_parameter = FLOPS_PER_TOKEN - FLOPS_OF_WEIGHT_GRADIENT * _frozen_share(timed_task)
    again = RECOMPUTED_SHARE * (FLOPS_PER_TOKEN * parameters + attention) if compute.recomputes else 0
    operations = (per_parameter * parameters + attention + again) * tokens
    seconds = operations / compute.flop_rate
    bound = ""
    if compute.speeds is not None:
        least = compute.speeds.passes_time(passes_by_size(timed_task, 0.0), compute.flop_rate, LAUNCHES_PER_PASS)
        bound = ", but memory traffic and launches take longer" if least > seconds else ""
        seconds = max(seconds, least)
    constant = read_spec(FAMILIES["compute"], compute.as_constant(seconds, rows))
    size = (
        f"{seconds:.3g} s: {per_parameter:.2g} operations for each of {parameters:,} parameters and {tokens:,} tokens"
    )
    rate = f"{compute.flop_rate / 1e12:.3g} TFLOP/s{_describe_utilisation(scenario, compute.flop_rate)}"
    recomputation = ", with recomputed activations" if compute.recomputes else ""
    reason = BatchTimeReason(
        size, f"{attention_note}{recomputation}, at {rate}{bound}", assumes_tokens=not compute.tokens
    )
    return scenario.model_copy(update={"compute": constant}), reason


def tokens_per_step(scenario: Scenario, task: Task) -> int | None:
    """Return the tokens of a step on all workers; None unless the data is text or `compute` sets tokens."""
    compute: ComputeTime = scenario.compute.build()
    if compute.tokens:
        return round(compute.tokens * (task.global_rows / compute.rows if compute.rows else scenario.world_size))
    length = compute.context or _sequence_length(task)
    return None if length is None else length * task.global_rows


def _sequence_length(task: Task) -> int | None:
    has_tokens = task.model.facts.is_language or task.model.facts.classifies_texts
    return task.dataset.input_shape[0] if has_tokens else None


def _describe_utilisation(scenario: Scenario, rate: float) -> str:
    device = scenario.compute.parameters.get("device")
    return f", {rate / DATA_SHEETS[device].peak:.0%} of the {device}'s peak" if device in DATA_SHEETS else ""


def _attention_flops(
    context: int | None, parameters: int, task: Task, large: LargeModel | None, *, is_sized: bool
) -> tuple[int, str]:
    """Return the operations of attention per token, and a description for the user."""
    if context is None:
        return 0, "without attention (set compute.context)"
    declared = task.model.facts.blocks if large is None else (large.layers, large.width)
    layers, width = transformer_blocks(parameters, declared, is_sized=is_sized)
    operations = FLOPS_OF_ATTENTION * layers * width * context
    share = operations / (FLOPS_PER_TOKEN * parameters)
    fix = "; set its layers and width" if is_sized else ""
    assumed = "" if (layers, width) == declared else f" (assumed, as in a transformer of this size{fix})"
    return operations, f"and {share:.0%} more for attention in {layers} blocks of width {width}{assumed}"


def transformer_blocks(parameters: int, declared: tuple[int, int] | None, *, is_sized: bool) -> tuple[int, int]:
    """Return the number and the width of a transformer's blocks; `is_sized` for a model of equal layers."""
    layers, width = declared or transformer_shape(parameters)
    if is_sized and not 0.25 <= 12 * layers * width**2 / parameters <= 2:  # its layers are arrays, but not blocks
        layers = max(1, round(parameters / (12 * width**2)))
    return layers, width


def _frozen_share(task: Task) -> float:
    prepared = task.model.setup.prepared
    if prepared is None or not prepared.num_frozen:
        return 0.0
    return prepared.num_frozen / (prepared.num_frozen + prepared.num_trained)


def num_parameters(task: Task) -> int:
    """Return the number of parameters that a sample uses, frozen ones included."""
    if task.model.facts.active_parameters is not None:
        return task.model.facts.active_parameters
    frozen = 0 if task.model.setup.prepared is None else task.model.setup.prepared.num_frozen
    return frozen + sum(int(leaf.size) for leaf in jax.tree.leaves(task.backward.shapes))
