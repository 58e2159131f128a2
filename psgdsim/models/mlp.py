"""Multi-layer perceptron."""

from __future__ import annotations

from dataclasses import replace
from typing import Literal

from psgdsim.base.lazy import jax
from psgdsim.base.parts.aliases import RejectedAlias, accept_only, also_called, int_to_list_alias
from psgdsim.base.types import Params
from psgdsim.models.base import Facts, Model, compose, register_model
from psgdsim.models.layers import (
    Activation,
    Dropout,
    Initialization,
    Widths,
    cross_entropy,
    dense_stack,
    dense_with_dropout,
    half_squared_error,
    init_dense_stack,
    is_argmax,
    num_features,
    num_weights,
)


@register_model("mlp")
@also_called(
    "perceptron multilayer_perceptron",
    {
        "hidden": int_to_list_alias("hidden"),
        "layers num_layers hidden_layers depth": RejectedAlias(
            "list the widths of the hidden layers", "hidden: [128, 128]"
        ),
        "batch_norm": accept_only(
            False, RejectedAlias("of the built-in models, only resnet has it: {kind: resnet, norm: batch}")
        ),
    },
)
def mlp(
    hidden: Widths = (128, 128),
    activation: Activation = "tanh",
    loss: Literal["cross_entropy", "squared_error"] = "cross_entropy",
    dropout: Dropout = 0.0,
    initialization: Initialization = "glorot",
) -> Model:
    """Classify, or predict numbers, with dense layers on the flattened input.

    Parameters, in float32: `{"layers": [{"bias": (outputs,), "weight": (inputs, outputs)}, ...]}` from input to output.

    Args:
        hidden: widths of the hidden layers; an empty list makes it a softmax regression.
        activation: activation after every hidden layer.
        loss: `cross_entropy` for classification; `squared_error` (half the squared error) for regression.
        dropout: share of the units of each hidden layer that is set to 0 in training.
        initialization: `glorot`, Glorot-uniform weights and zero biases; `pytorch`, both uniform within 1 /
            sqrt(fan_in), the default of PyTorch's layers.
    """

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        return {"layers": init_dense_stack(key, (num_features(input_shape), *hidden, num_outputs), initialization)}

    def noisy_apply(params: Params, inputs: jax.Array, key: jax.Array) -> jax.Array:
        return dense_with_dropout(params["layers"], inputs, activation, dropout, key)

    stages = dense_stack("layers", len(hidden) + 1, activation)
    sample_loss, is_correct = (cross_entropy, is_argmax) if loss == "cross_entropy" else (half_squared_error, None)
    facts = Facts(least_values=num_weights(hidden), targets="classes" if loss == "cross_entropy" else "numbers")
    model = Model(init, compose(stages), sample_loss, is_correct, stages, facts=facts)
    return replace(model, stages=(), noisy_apply=noisy_apply) if dropout else model
