"""A linear classifier of two classes, with the losses and regularisers of the optimization literature."""

from __future__ import annotations

from typing import Any, Literal

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.settings import NonNegative
from psgdsim.base.types import Params
from psgdsim.models.base import Model, register_model
from psgdsim.models.layers import flatten, init_layer, num_features


@register_model("binary_linear")
def binary_linear(
    loss: Literal["logistic", "hinge", "sigmoid_squared"] = "logistic",
    *,
    l2: NonNegative = 0.0,
    nonconvex: NonNegative = 0.0,
    bias: bool = True,
) -> Model:
    """Separate two classes by the sign of x w + b: logistic regression, a linear SVM, or a non-convex variant.

    The first class has y = -1 and the second y = 1. The loss of a sample depends on its margin m = y (x w + b), and the
    regularisers are added to the loss, in training and in evaluations. The bias is not regularised.

    Parameters, in float32: `{"bias": (1,), "weight": (features, 1)}`, with a Glorot-uniform weight and a zero bias.

    Source: Gorbunov et al., ICML 2021, arXiv 2102.07845 (`sigmoid_squared`); Richtárik, Sokolov and Fatkhullin, NeurIPS
    2021, arXiv 2106.05203 (`nonconvex`).

    Args:
        loss: `logistic`, log(1 + exp(-m)); `hinge`, max(0, 1 - m); `sigmoid_squared`, (1 - sigmoid(m))^2.
        l2: factor of the regulariser ||w||^2 / 2.
        nonconvex: factor of the regulariser sum_j w_j^2 / (1 + w_j^2).
        bias: whether there is a bias b.
    """

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        layer = init_layer(key, (num_features(input_shape), 1))
        if num_outputs != 2:
            raise ScenarioError(
                f"model 'binary_linear' needs data with two classes; got {num_outputs} output(s); use model "
                "'softmax_regression' for more classes, or 'linear_regression' for numbers"
            )
        return layer if bias else {"weight": layer["weight"]}

    def apply(params: Params, inputs: jax.Array) -> Any:
        scores, squares = flatten(inputs) @ params["weight"] + params.get("bias", 0), params["weight"] ** 2
        return scores[:, 0], l2 / 2 * squares.sum() + nonconvex * (squares / (1 + squares)).sum()

    def losses(outputs: Any, targets: jax.Array) -> Any:
        if targets.ndim > 1 or not jnp.issubdtype(targets.dtype, jnp.integer):
            raise ScenarioError("model 'binary_linear' needs one of two classes per sample; the data has other targets")
        scores, penalty = outputs
        return _margin_loss(loss, (2 * targets - 1) * scores) + penalty

    return Model(init, apply, losses, lambda outputs, targets: (outputs[0] > 0) == targets)


def _margin_loss(loss: str, margins: jax.Array) -> Any:
    if loss == "logistic":
        return jax.nn.softplus(-margins)
    return jax.nn.relu(1 - margins) if loss == "hinge" else jax.nn.sigmoid(-margins) ** 2
