"""A model with only a size, to simulate the time and traffic of models that are too large to train locally."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.arrays.layout import Layout
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Count, FloatType, Section
from psgdsim.models.base import Facts, Model, Stage, compose, register_model

Parameters = Annotated[int, Field(ge=1, le=10**13)]
Dtype = FloatType
Layers = Annotated[int, Field(ge=1, le=10_000)]
_Shape = Annotated[tuple[Parameters, ...], Field(strict=False, min_length=1)]

CHUNK_ROWS: Final = 64
"""Matrices of uneven sizes have a multiple of this many rows, to fit the square chunks of `demo`."""

WIDTH_PER_BLOCK: Final = 100
"""The usual width per block: 64 in GPT-2 small, 128 in GPT-3 (Brown et al., arXiv 2005.14165, table 2.1)."""

MIN_LAYERS: Final = 12
"""The number of blocks in GPT-2 small, which divides evenly into 2, 3, 4 or 6 fragments."""


class Block(Section):
    """The arrays of one part of a model, which FSDP gathers together."""

    shapes: Annotated[tuple[_Shape, ...], Field(strict=False, min_length=1)] = Field(
        description="the shape of each array; a matrix is [inputs, outputs]"
    )
    repeat: Layers = Field(default=1, description="the number of such blocks in a row")

    @property
    def parameters(self) -> int:
        """The number of values in all repeats."""
        return self.repeat * sum(map(math.prod, self.shapes))


@register_model("sized")
@also_called(keys={"params num_parameters num_params": "parameters"})
def sized(
    parameters: Parameters = 1_000_000_000,
    dtype: Dtype = "float32",
    layers: Layers = 1,
    width: Count | None = None,
    *,
    blocks: Sequence[Block] | None = None,
    active_parameters: Parameters | None = None,
    vocabulary: Parameters | None = None,
    fused_loss: bool = False,  # noqa: ARG001 - estimates read it from the scenario
    frozen_dtype: Dtype | None = None,
) -> Model:
    """Simulate the time and the bytes of a model without its values; it needs no `data` and no `optimizer`.

    Nothing is computed: the results contain no losses, accuracy or parameters, and the model takes no memory. The model
    runs only in simulations, where `compute` sets the time of a gradient. There is no support for codecs whose message
    size depends on the values, such as `qsgd` with `coding: elias`, or strategies that read values, such as `lag`.
    Without an `optimizer`, the memory and the checkpoints are those of AdamW.

    Args:
        parameters: number of parameters.
        dtype: type of the parameters and the gradients.
        layers: number of arrays, of sizes as equal as possible. It matters for `bucket_size` and for per-array codecs.
        width: makes each array a matrix with this many columns, as `demo`, `sparse_loco` and `power_sgd` expect; null
            for vectors. Parameters that do not fill the layers evenly form up to two further small arrays.
        blocks: the real arrays in the order of their use, such as `[{shapes: [[768, 3072], [3072]], repeat: 12}]`, in
            place of equal layers; `psgdsim estimate` writes them. `layers` and `width` then only count attention.
        active_parameters: those that each token uses, for `flops`, as in a mixture of experts; null for all.
        vocabulary: the outputs per token, for the memory of the logits in `psgdsim estimate`. Arrays of `blocks` with
            an axis of this length are embeddings, which `lora.targets: all-linear` leaves out.
        fused_loss: whether the cross-entropy is fused or chunked, so that `psgdsim estimate` counts only 16-bit logits.
        frozen_dtype: type in which a device holds the parameters that `lora` or `trainable` freeze; null for `dtype`.
    """
    if active_parameters is not None and active_parameters > parameters:
        raise ValueError(f"active_parameters: expected at most parameters, {parameters}; got {active_parameters}")
    shapes = _equal_layer_shapes(parameters, layers, width) if blocks is None else _block_shapes(parameters, blocks)

    def zeros(shape: Any) -> Any:
        return [zeros(inner) for inner in shape] if isinstance(shape, list) else jnp.zeros(shape, dtype)

    def init(_key: jax.Array, _input_shape: tuple[int, ...], _num_outputs: int) -> dict[str, Any]:
        return {"layers": zeros(shapes)}

    def use(params: Any, inputs: jax.Array) -> jax.Array:
        return sum((array.sum(dtype="float32") for array in jax.tree.leaves(params)), inputs)

    stages = tuple(Stage(("layers", i), use) for i in range(len(shapes)))
    block_shape = None if width is None else (layers, width)
    facts = Facts(
        has_values=False,
        targets="none",
        blocks=block_shape,
        active_parameters=active_parameters,
        layout=Layout(embeddings=_embedding_names(blocks or (), vocabulary)),
        frozen_dtype=frozen_dtype,
    )
    return Model(init, compose(stages), loss=lambda outputs, _targets: outputs, stages=stages, facts=facts)


def _equal_layer_shapes(parameters: int, layers: int, width: int | None) -> list[tuple[int, ...]]:
    if layers > parameters:
        raise ValueError(f"layers: expected at most one per parameter, {parameters}; got {layers}")
    if width is None:
        return [(size,) for size in _split_evenly(parameters, layers)]
    if parameters < layers * width:
        raise ValueError(f"parameters: expected at least layers x width, {layers * width}; got {parameters}")
    return _matrix_shapes(parameters, layers, width)


def _block_shapes(parameters: int, blocks: Sequence[Block]) -> list[list[tuple[int, ...]]]:
    total = sum(block.parameters for block in blocks)
    if total != parameters:
        raise ValueError(f"parameters: expected the number of values in blocks, {total}; got {parameters}")
    return [list(block.shapes) for block in blocks for _ in range(block.repeat)]


def _embedding_names(blocks: Sequence[Block], vocabulary: int | None) -> list[str]:
    layers = (block.shapes for block in blocks for _ in range(block.repeat))
    return [
        f"layers.{i}.{j}"
        for i, shapes in enumerate(layers)
        for j, shape in enumerate(shapes)
        if len(shape) == 2 and vocabulary in shape
    ]


def _split_evenly(num: int, parts: int) -> list[int]:
    return [(i + 1) * num // parts - i * num // parts for i in range(parts)]


def _matrix_shapes(parameters: int, layers: int, width: int) -> list[tuple[int, ...]]:
    """Return the shapes of the layers, then the shapes of any remaining rows and values."""
    rows, values = divmod(parameters, width)
    unit = CHUNK_ROWS if parameters % (layers * width) and rows >= CHUNK_ROWS * layers else 1
    shapes = [*((num * unit, width) for num in _split_evenly(rows // unit, layers)), (rows % unit, width), (values,)]
    return [shape for shape in shapes if shape[0]]


def transformer_shape(parameters: int, layers: int | None = None, width: int | None = None) -> tuple[int, int]:
    """Return the layers and the width of a usual transformer, unless given; a block has 12 width^2 parameters.

    Example:
        >>> transformer_shape(124_000_000), transformer_shape(7_000_000_000)
        ((12, 1024), (35, 4096))
    """
    if width is None:
        exact = math.cbrt(parameters * WIDTH_PER_BLOCK / 12) if layers is None else math.sqrt(parameters / layers / 12)
        width = min(parameters, 2 ** max(0, round(math.log2(exact))))
    usual = min(max(MIN_LAYERS, round(parameters / (12 * width**2))), 10 * MIN_LAYERS)
    return layers or max(1, min(usual, parameters // width)), width
