"""Residual networks for small images."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Final, Literal

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Params
from psgdsim.models.base import STATE_KEY, Facts, Model, Stage, StateMode, compose, register_model
from psgdsim.models.fast_layers import group_norm
from psgdsim.models.layers import Width, convolve, cross_entropy, dense, image_shape, init_layer, is_argmax
from psgdsim.models.precision import Precision, in_precision

EPSILON: Final = 1e-5
"""Added to the variance for numerical stability."""

MOMENTUM: Final = 0.9
"""The decay of the running statistics per batch."""

STATE_BATCHES: Final = 100
"""After this many batches, the initial statistics have a weight of 3e-5."""


@register_model("resnet")
def resnet(
    depth: Annotated[int, Field(ge=8, le=1202)] = 20,
    width: Width = 16,
    groups: Annotated[int, Field(ge=1, le=1024)] = 8,
    norm: Literal["group", "batch"] = "group",
    state: StateMode = "auto",
    dtype: Precision = "float32",
) -> Model:
    """Classify images with a residual network, as those for CIFAR-10.

    The network has a convolution, three groups of (depth - 2) / 6 blocks, global average pooling, and a dense layer.
    The groups have `width`, 2 `width` and 4 `width` channels; the second and third halve height and width. A block adds
    the result of two 3 x 3 convolutions to its input. With depth 20 and 10 classes there are 0.27 million parameters.

    Source: He et al., "Deep Residual Learning for Image Recognition", CVPR 2016, arXiv 1512.03385, section 4.2.

    Note:
        Group normalisation (Wu and He, arXiv 1803.08494) is the default, because batch statistics differ between
        workers, which harms training on non-IID data (Hsieh et al., arXiv 1910.00189). Where the shape changes, the
        input is strided and padded with zeros, as in the paper's option A.

    Args:
        depth: layers with weights, 6 n + 2: 8, 14, 20, 32, 44, 56, 110, ...
        width: channels of the first blocks; a multiple of `groups`.
        groups: number of channel groups in group normalisation.
        norm: `group` normalises groups of channels per image; `batch` normalises each channel over a worker's batch.
        state: how `batch` handles its statistics. `recomputed`: they are not sent, and each evaluation recomputes them
            from training samples. `shared`: running means are sent with the parameters and averaged whenever the
            strategy averages. `auto`: evaluated as with `recomputed`, and sent if the strategy averages.
        dtype: type of the parameters and of the arithmetic; `mixed` keeps float32 parameters and computes in bfloat16.
    """
    if depth % 6 != 2:
        raise ValueError(f"depth: expected 6 n + 2, such as {depth // 6 * 6 + 2}; got {depth}")
    if norm == "group" and width % groups:
        raise ValueError(f"width: expected a multiple of groups, {groups}; got {width}")
    widths = [width * 2**i for i in range(3) for _ in range(depth // 6)]
    strides = [2 if i and widths[i] > widths[i - 1] else 1 for i in range(len(widths))]

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        *_, channels = image_shape("resnet", input_shape)
        keys = jax.random.split(key, len(widths) + 2)
        return {
            "first": _init_convolution(keys[0], channels, width),
            "blocks": [
                [
                    _init_convolution(jax.random.fold_in(keys[i + 1], 0), ([width, *widths])[i], outputs),
                    _init_convolution(jax.random.fold_in(keys[i + 1], 1), outputs, outputs),
                ]
                for i, outputs in enumerate(widths)
            ],
            "last": init_layer(keys[-1], (widths[-1], num_outputs)),
        }

    stages = _stages(strides, partial(group_norm, groups=groups, epsilon=EPSILON))
    least_values = 18 * sum(w * w for w in widths[1:])
    model = Model(
        init, compose(stages), cross_entropy, is_argmax, stages, state=state, facts=Facts(least_values=least_values)
    )
    return in_precision(model if norm == "group" else _with_batch_norm(model, strides), dtype)


def _stages(strides: list[int], normalise: Callable[[jax.Array], jax.Array]) -> tuple[Stage, ...]:
    def normalised(layer: dict[str, Any], images: jax.Array, stride: int) -> Any:
        values = convolve({"weight": layer["weight"], "bias": 0.0}, images, stride)
        return normalise(values.astype("float32")).astype(values.dtype) * layer["scale"] + layer["bias"]

    def first(layer: dict[str, Any], images: jax.Array) -> jax.Array:
        return jax.nn.relu(normalised(layer, images if images.ndim == 4 else images[..., None], 1))

    def block(stride: int, layers: list[dict[str, Any]], images: jax.Array) -> jax.Array:
        inner = jax.nn.relu(normalised(layers[0], images, stride))
        return jax.nn.relu(_shortcut(images, stride) + normalised(layers[1], inner, 1))

    def last(layer: dict[str, Any], images: jax.Array) -> jax.Array:
        return dense(layer, images.mean(axis=(1, 2)))

    blocks = [Stage(("blocks", i), partial(block, stride)) for i, stride in enumerate(strides)]
    return Stage(("first",), first), *blocks, Stage(("last",), last)


def _with_batch_norm(model: Model, strides: list[int]) -> Model:
    """Return the network with a running mean and variance for each convolution, in order of use."""

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        params = model.init(key, input_shape, num_outputs)
        layers = [params["first"], *(layer for block in params["blocks"] for layer in block)]
        # The initial biases are 0, and the initial scales 1.
        return {**params, STATE_KEY: [{"mean": layer["bias"], "variance": layer["scale"]} for layer in layers]}

    def stateful_apply(params: Params, images: jax.Array, key: jax.Array | None) -> tuple[jax.Array, Any]:
        after: list[dict[str, Any]] = []

        def normalise(values: jax.Array) -> Any:
            running = params[STATE_KEY][len(after)]
            used = running if key is None else {"mean": values.mean((0, 1, 2)), "variance": values.var((0, 1, 2))}
            after.append({name: MOMENTUM * running[name] + (1 - MOMENTUM) * used[name] for name in running})
            return (values - used["mean"]) * (used["variance"] + EPSILON) ** -0.5

        return compose(_stages(strides, normalise))(params, images), after

    def apply(params: Params, images: jax.Array) -> jax.Array:
        return stateful_apply(params, images, None)[0]

    facts = replace(model.facts, state_batches=STATE_BATCHES)
    return replace(model, init=init, apply=apply, stages=(), stateful_apply=stateful_apply, facts=facts)


def _init_convolution(key: jax.Array, inputs: int, outputs: int) -> dict[str, jax.Array]:
    """Return a 3 x 3 convolution with He initialization (arXiv 1502.01852), and its output scale and bias."""
    weight = jax.random.normal(key, (3, 3, inputs, outputs)) * math.sqrt(2 / (9 * outputs))
    return {"weight": weight, "scale": jnp.ones(outputs), "bias": jnp.zeros(outputs)}


def _shortcut(images: jax.Array, stride: int) -> jax.Array:
    """Return a block's input, converted to the block's output shape."""
    if stride == 1:
        return images
    channels = images.shape[-1]
    return jnp.pad(images[:, ::stride, ::stride], ((0, 0), (0, 0), (0, 0), (channels // 2, channels - channels // 2)))
