"""Multinomial logistic regression."""

from __future__ import annotations

from psgdsim.base.lazy import jax
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.types import Params
from psgdsim.models.base import Facts, Model, register_model
from psgdsim.models.layers import cross_entropy, first_dense, init_layer, is_argmax, num_features


@register_model("softmax_regression")
@also_called("logistic_regression logreg logistic softmax multinomial_logistic_regression")
def softmax_regression() -> Model:
    """Classify with one linear layer on the flattened input; the loss is cross-entropy.

    Convex. Parameters, in float32: `{"bias": (classes,), "weight": (features, classes)}`, with a Glorot-uniform weight
    and a zero bias.
    """

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        return init_layer(key, (num_features(input_shape), num_outputs))

    return Model(init, first_dense, cross_entropy, is_argmax, facts=Facts(targets="classes"))
