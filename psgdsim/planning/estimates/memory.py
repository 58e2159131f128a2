"""The peak memory of a GPU that trains a transformer: the model's state, the method's, and the activations.

Nothing is fitted. Activations are the 16-bit inputs and outputs of all matrices, as with flash attention.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final, NamedTuple

from psgdsim.base.lazy import jnp
from psgdsim.core.task import Task
from psgdsim.planning.estimates.models import assumed_vocabulary
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.device_memory import device_memory, shard_group_size
from psgdsim.scenario.building.flops import transformer_blocks
from psgdsim.strategies.capabilities import Shard
from psgdsim.strategies.common.master_copies import FLOAT32_BYTES
from psgdsim.strategies.sync.shard_units import model_units

ACTIVATION_BYTES: Final = 2

LOGIT_BYTES: Final = 3 * FLOAT32_BYTES
"""The backward pass of a cross-entropy holds the log-probabilities, their gradient, and that of the logits."""

EXTRA_WIDTHS: Final = 7
"""A block keeps the inputs and outputs of its matrices: parameters / width values per token, and this many widths."""

RUNTIME_NBYTES: Final = 10**9
"""CUDA's kernels and the libraries' buffers; github.com/stas00/ml-engineering gives 0.5 to 2 GB."""

UNITS_IN_FLIGHT: Final = 2
"""FSDP gathers one unit while it computes another, and sums one gradient while it computes the next."""

_METHOD_COPIES: Final = {"diloco": 1, "streaming_diloco": 1, "sparse_loco": 2, "error_feedback": 1}
"""The float32 copies of the model that a part keeps on the GPU; torchft keeps the last average on the host."""

_COPIES_OF_A_FRAGMENT: Final = 2
"""While a fragment is in flight, torchft holds its pseudo-gradient and its local parameters."""


class TransformerShape(NamedTuple):
    """The sizes that decide a transformer's activations; `block_parameters` are those that a token uses in a block."""

    layers: int
    width: int
    block_parameters: float
    vocabulary: int
    has_fused_loss: bool

    def bytes_per_token(self, *, recomputes: bool) -> tuple[float, float]:
        """Return the activations and the logits at their peak; with recomputation, one block is whole at a time."""
        block = ACTIVATION_BYTES * (self.block_parameters / self.width + EXTRA_WIDTHS * self.width)
        logits = (ACTIVATION_BYTES if self.has_fused_loss else LOGIT_BYTES) * self.vocabulary
        if not recomputes:
            return self.layers * block, logits
        inputs = ACTIVATION_BYTES * self.layers * self.width
        return (inputs, logits) if logits >= block else (inputs + block, 0.0)


@dataclass(frozen=True)
class GpuMemory:
    """The memory of one method's GPUs.

    Attributes:
        fixed: the parts that do not depend on the micro-batch [byte].
        shape: the model's shape; None if its activations are unknown.
        context: the tokens of a sample.
    """

    fixed: dict[str, int]
    shape: TransformerShape | None
    context: float

    def parts(self, micro_batch: int, *, recomputes: bool) -> dict[str, int]:
        """Return the parts of the peak [byte]."""
        if self.shape is None:
            return self.fixed
        activations, logits = self.shape.bytes_per_token(recomputes=recomputes)
        tokens = micro_batch * self.context
        return self.fixed | {"activations": round(tokens * activations), "logits": round(tokens * logits)}

    def largest_micro_batch(self, room: float, *, recomputes: bool) -> int:
        """Return the most samples at once for which the peak is within `room` [byte]; 0 if even one is too many."""
        assert self.shape is not None
        per_sample = self.context * sum(self.shape.bytes_per_token(recomputes=recomputes))
        return max(0, math.floor((room - sum(self.fixed.values())) / per_sample))


def gpu_memory(resolved: Scenario, task: Task, context: float | None) -> GpuMemory:
    """Return the memory of a method's scenario for the model `sized`; without `context`, activations are unknown."""
    shard = resolved.strategy.build().models.shard
    state = device_memory(task, shard, resolved.world_size)
    has_buckets = resolved.strategy.kind == "all_reduce" and shard is None and resolved.world_size > 1
    fixed = {
        "state": state.total,
        "method": round(method_copies(resolved) * trained_shard_nbytes(resolved, task)) + has_buckets * state.gradients,
        "gathered": _gathered_nbytes(task, shard) if shard and shard_group_size(resolved) > 1 else 0,
    }
    if context is None:
        return GpuMemory(fixed, None, 0.0)
    return GpuMemory(fixed | {"runtime": RUNTIME_NBYTES}, model_shape(resolved, task), context)


def trained_shard_nbytes(resolved: Scenario, task: Task) -> int:
    """Return the size of one GPU's share of the trained parameters in float32 [byte]."""
    return FLOAT32_BYTES * sum(unit.trained for unit in model_units(task)) // shard_group_size(resolved)


def method_copies(resolved: Scenario) -> float:
    """Return the float32 copies of the trained parameters that the strategy and the codec keep."""
    fragments = resolved.strategy.parameters.get("fragments")
    in_flight = _COPIES_OF_A_FRAGMENT / fragments if isinstance(fragments, int) else 0.0
    return in_flight + sum(_METHOD_COPIES.get(part.kind, 0) for part in (resolved.strategy, resolved.codec))


def _gathered_nbytes(task: Task, shard: Shard) -> int:
    """Return the whole parameters and gradients of the units that are in use [byte]."""
    units = model_units(task)
    gathered, summed = (
        jnp.dtype(dtype or units[0].dtype).itemsize for dtype in (shard.param_dtype, shard.gradient_dtype)
    )
    parameters = gathered * max(unit.trained + unit.frozen for unit in units) if shard.stage == 3 else 0
    gradients = summed * max(unit.trained for unit in units) if shard.stage >= 2 else 0
    return int(UNITS_IN_FLIGHT * (parameters + gradients))


def model_shape(resolved: Scenario, task: Task) -> TransformerShape:
    """Return the shape of the model `sized`; what its keys leave open is that of a usual transformer."""
    keys = resolved.model.parameters
    active = keys["active_parameters"] or keys["parameters"]
    layers, width = transformer_blocks(active, task.model.facts.blocks, is_sized=not keys["blocks"])
    vocabulary = keys["vocabulary"] or assumed_vocabulary(active, width)
    matrices = [shape for block in keys["blocks"] or () for shape in block.shapes * block.repeat if len(shape) == 2]
    embeddings = [math.prod(shape) for shape in matrices if keys["vocabulary"] in shape] or [vocabulary * width]
    # The key `width` is that of attention, which can differ from that of the embedding.
    block_parameters = max(0, active - sum(embeddings)) / layers
    return TransformerShape(layers, embeddings[0] // vocabulary, block_parameters, vocabulary, keys["fused_loss"])
