"""A small convolutional network."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Annotated, Any, Literal

from pydantic import Field

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax
from psgdsim.base.parts.aliases import also_called, int_to_list_alias
from psgdsim.base.types import Params
from psgdsim.models.base import Facts, Model, Stage, compose, register_model
from psgdsim.models.fast_layers import max_pool
from psgdsim.models.layers import (
    Activation,
    Dropout,
    Initialization,
    Padding,
    Width,
    Widths,
    activation_function,
    apply_dropout,
    convolve,
    cross_entropy,
    dense_stack,
    dense_with_dropout,
    image_shape,
    init_dense_stack,
    init_layer,
    is_argmax,
    num_weights,
)


@register_model("cnn")
@also_called("convnet", {"hidden": int_to_list_alias("hidden"), "filters": "channels"})
def cnn(
    channels: tuple[Width, Width] = (8, 16),
    kernel_size: Annotated[int, Field(ge=1, le=31)] = 5,
    hidden: Widths = (128,),
    activation: Activation = "relu",
    *,
    padding: Padding = "same",
    pooling: Literal["each", "last"] = "each",
    dropout: tuple[Dropout, Dropout] = (0.0, 0.0),
    initialization: Initialization = "glorot",
) -> Model:
    """Classify images with two convolutions, each followed by 2 x 2 max pooling, and dense layers.

    Inputs are `(height, width)` or `(height, width, channels)`, with both sides at least 4. The loss is cross-entropy.
    Parameters, in float32: `{"conv": [2 layers, weight (k, k, inputs, outputs)], "dense": [layers as in mlp]}`.

    Source: LeNet-5, LeCun et al., "Gradient-Based Learning Applied to Document Recognition", Proc. IEEE 1998.

    Note:
        Unlike LeNet-5, both convolutions see all channels, pooling takes the maximum, and the output is a softmax.

    Args:
        channels: output channels of the two convolutions.
        kernel_size: height and width of the convolution window, k.
        hidden: widths of the dense layers before the output.
        activation: activation after every layer but the last.
        padding: `same`, zero padding preserves the image size; `valid`, each convolution takes k - 1 pixels off a side.
        pooling: whether to pool after `each` convolution, or after the `last` only.
        dropout: shares of the values that are set to 0 in training: after the last pooling, and after each hidden
            layer.
        initialization: `glorot`, Glorot-uniform weights and zero biases; `pytorch`, both uniform within 1 /
            sqrt(fan_in), the default of PyTorch's layers.
    """

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        height, width, depth = image_shape("cnn", input_shape)
        window = (kernel_size, kernel_size)
        lost = 0 if padding == "same" else kernel_size - 1
        first_pool = 2 if pooling == "each" else 1
        sides = [((side - lost) // first_pool - lost) // 2 for side in (height, width)]
        if min(sides) < 1:
            raise ScenarioError(
                f"model 'cnn' with kernel_size {kernel_size} and padding 'valid' needs images with sides of at least "
                f"{(2 + lost) * first_pool + lost}; got {height} x {width}"
            )
        conv_key, dense_key = jax.random.split(key)
        return {
            "conv": [
                init_layer(jax.random.fold_in(conv_key, 0), (*window, depth, channels[0]), initialization),
                init_layer(jax.random.fold_in(conv_key, 1), (*window, channels[0], channels[1]), initialization),
            ],
            "dense": init_dense_stack(
                dense_key, (math.prod(sides) * channels[1], *hidden, num_outputs), initialization
            ),
        }

    def first(layer: dict[str, Any], inputs: jax.Array) -> jax.Array:
        return convolve(layer, inputs if inputs.ndim == 4 else inputs[..., None], padding=padding)

    def second(layer: dict[str, Any], images: jax.Array) -> jax.Array:
        inputs = pooled(images) if pooling == "each" else activation_function(activation)(images)
        return convolve(layer, inputs, padding=padding)

    def pooled(images: jax.Array) -> jax.Array:
        return max_pool(activation_function(activation)(images))

    def third(layer: dict[str, Any], images: jax.Array) -> jax.Array:
        return bottom.apply(layer, pooled(images))

    def noisy_apply(params: Params, inputs: jax.Array, key: jax.Array) -> jax.Array:
        conv_key, dense_key = jax.random.split(key)
        features = apply_dropout(pooled(compose(stages[:2])(params, inputs)), dropout[0], conv_key)
        return dense_with_dropout(params["dense"], features, activation, dropout[1], dense_key)

    bottom, *top = dense_stack("dense", len(hidden) + 1, activation)
    stages = (Stage(("conv", 0), first), Stage(("conv", 1), second), Stage(bottom.path, third), *top)
    least_values = kernel_size**2 * num_weights(channels) + num_weights(hidden)
    model = Model(init, compose(stages), cross_entropy, is_argmax, stages, facts=Facts(least_values=least_values))
    return replace(model, stages=(), noisy_apply=noisy_apply) if any(dropout) else model
