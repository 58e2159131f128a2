"""Residual networks for small images."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

from pydantic import Field

from psgdsim.models.base import STATE, Model, Params, Stage, StateKept, compose, register_model
from psgdsim.models.layers import Width, convolve, cross_entropy, dense, image_shape, init_layer, is_argmax
from psgdsim.models.precision import Precision, in_precision

if TYPE_CHECKING:
    import jax

EPSILON: Final = 1e-5
"""Added to a variance before its root is taken."""

MOMENTUM: Final = 0.9
"""Share of the running statistics that a batch leaves."""

STATE_BATCHES: Final = 100
"""After so many batches, 3e-5 of the first statistics is left."""


@register_model("resnet")
def resnet(
    depth: Annotated[int, Field(ge=8, le=1202)] = 20,
    width: Width = 16,
    groups: Annotated[int, Field(ge=1, le=1024)] = 8,
    norm: Literal["group", "batch"] = "group",
    state: StateKept = "auto",
    dtype: Precision = "float32",
) -> Model:
    """Classify images with a residual network, as those for CIFAR-10.

    A convolution, three groups of (depth - 2) / 6 blocks with `width`, 2 `width` and 4 `width` channels, where the
    second and third halve height and width, the mean over all pixels, and a dense layer. A block adds two convolutions
    of 3 x 3 to its input. With depth 20 and 10 classes there are 0.27 million parameters.

    Source: He et al., "Deep Residual Learning for Image Recognition", CVPR 2016, arXiv 1512.03385, section 4.2.

    Note:
        Group normalisation (Wu and He, arXiv 1803.08494) is the default: statistics of a batch differ
        between workers, which spoils training on unlike data (Hsieh et al., arXiv 1910.00189). Where the shape
        changes, the input is strided and padded with zeros, as in the paper's option A.

    Args:
        depth: layers with weights, 6 n + 2: 8, 14, 20, 32, 44, 56, 110, ...
        width: channels of the first blocks; a multiple of `groups`.
        groups: into how many groups channels are normalised.
        norm: `group`, over some channels of each image; `batch`, over each channel of a worker's rows.
        state: of `batch`. `recomputed`, statistics are not sent, and each evaluation finds them anew from training
            rows; `shared`, running means travel with the parameters, and are averaged whenever the strategy averages;
            `auto`, as the strategy says.
        dtype: type of the parameters and of the arithmetic; `mixed` keeps float32 parameters and computes in bfloat16.
    """
    if depth % 6 != 2:
        raise ValueError(f"depth: expected 6 n + 2, such as {depth // 6 * 6 + 2}; got {depth}")
    if norm == "group" and width % groups:
        raise ValueError(f"width: expected a multiple of groups, {groups}; got {width}")
    widths = [width * 2**i for i in range(3) for _ in range(depth // 6)]
    strides = [2 if i and widths[i] > widths[i - 1] else 1 for i in range(len(widths))]

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        import jax

        *_, channels = image_shape("resnet", input_shape)
        keys = jax.random.split(key, len(widths) + 2)
        return {
            "first": _init_convolution(keys[0], channels, width),
            "blocks": [
                [
                    _init_convolution(jax.random.fold_in(keys[i + 1], 0), ([width, *widths])[i], each),
                    _init_convolution(jax.random.fold_in(keys[i + 1], 1), each, each),
                ]
                for i, each in enumerate(widths)
            ],
            "last": init_layer(keys[-1], (widths[-1], num_outputs)),
        }

    stages = _stages(strides, partial(_by_groups, groups))
    least_values = 18 * sum(w * w for w in widths[1:])
    model = Model(init, compose(stages), cross_entropy, is_argmax, stages, least_values=least_values, state=state)
    return in_precision(model if norm == "group" else _with_batch_norm(model, strides), dtype)


def _stages(strides: list[int], normalise: Callable[[jax.Array], jax.Array]) -> tuple[Stage, ...]:
    def normalised(layer: dict[str, Any], images: jax.Array, stride: int) -> Any:
        values = convolve({"weight": layer["weight"], "bias": 0.0}, images, stride)
        return normalise(values.astype("float32")).astype(values.dtype) * layer["scale"] + layer["bias"]

    def first(layer: dict[str, Any], images: jax.Array) -> jax.Array:
        import jax

        return jax.nn.relu(normalised(layer, images if images.ndim == 4 else images[..., None], 1))

    def block(stride: int, layers: list[dict[str, Any]], images: jax.Array) -> jax.Array:
        import jax

        inner = jax.nn.relu(normalised(layers[0], images, stride))
        return jax.nn.relu(_shortcut(images, stride) + normalised(layers[1], inner, 1))

    def last(layer: dict[str, Any], images: jax.Array) -> jax.Array:
        return dense(layer, images.mean(axis=(1, 2)))

    blocks = [Stage(("blocks", i), partial(block, stride)) for i, stride in enumerate(strides)]
    return Stage(("first",), first), *blocks, Stage(("last",), last)


def _with_batch_norm(model: Model, strides: list[int]) -> Model:
    """Return the network with a running mean and variance for each convolution, in the order in which they are used."""

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        params = model.init(key, input_shape, num_outputs)
        layers = [params["first"], *(layer for block in params["blocks"] for layer in block)]
        return {**params, STATE: [{"mean": layer["bias"], "variance": layer["scale"]} for layer in layers]}  # 0 and 1

    def stateful_apply(params: Params, images: jax.Array, key: jax.Array | None) -> tuple[jax.Array, Any]:
        after: list[dict[str, Any]] = []

        def normalise(values: jax.Array) -> Any:
            running = params[STATE][len(after)]
            used = running if key is None else {"mean": values.mean((0, 1, 2)), "variance": values.var((0, 1, 2))}
            after.append({name: MOMENTUM * running[name] + (1 - MOMENTUM) * used[name] for name in running})
            return (values - used["mean"]) * (used["variance"] + EPSILON) ** -0.5

        return compose(_stages(strides, normalise))(params, images), after

    def apply(params: Params, images: jax.Array) -> jax.Array:
        return stateful_apply(params, images, None)[0]

    return replace(model, init=init, apply=apply, stages=(), stateful_apply=stateful_apply, state_batches=STATE_BATCHES)


def _init_convolution(key: jax.Array, inputs: int, outputs: int) -> dict[str, jax.Array]:
    """Return a window of 3 x 3 with weights as He et al. draw them (arXiv 1502.01852), and what scales its output."""
    import jax
    import jax.numpy as jnp

    weight = jax.random.normal(key, (3, 3, inputs, outputs)) * math.sqrt(2 / (9 * outputs))
    return {"weight": weight, "scale": jnp.ones(outputs), "bias": jnp.zeros(outputs)}


def _by_groups(groups: int, values: jax.Array) -> jax.Array:
    """Bring each group of channels of an image to mean 0 and variance 1."""
    import jax

    grouped = values.reshape(len(values), -1, groups, values.shape[-1] // groups)
    centred = grouped - grouped.mean(axis=(1, 3), keepdims=True)
    unit = centred * jax.lax.rsqrt((centred**2).mean(axis=(1, 3), keepdims=True) + EPSILON)
    return unit.reshape(values.shape)


def _shortcut(images: jax.Array, stride: int) -> jax.Array:
    """Return a block's input in the shape of its output."""
    import jax.numpy as jnp

    if stride == 1:
        return images
    channels = images.shape[-1]
    return jnp.pad(images[:, ::stride, ::stride], ((0, 0), (0, 0), (0, 0), (channels // 2, channels - channels // 2)))
