"""Linear least squares."""

from __future__ import annotations

from psgdsim.base.lazy import jax, np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.types import Params
from psgdsim.base.user_code.own_objects import hashed_as
from psgdsim.models.base import Facts, Model, register_model
from psgdsim.models.layers import first_dense, half_squared_error, init_layer, num_features


@register_model("linear_regression")
@also_called("least_squares")
def linear_regression() -> Model:
    """Fit y by x w + b on the flattened input; the loss of a sample is 0.5 ||x w + b - y||^2.

    Convex. Parameters, in float32: `{"bias": (outputs,), "weight": (features, outputs)}`, with a Glorot-uniform weight
    and a zero bias.
    """

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        return init_layer(key, (num_features(input_shape), num_outputs))

    return Model(init, first_dense, half_squared_error, facts=Facts(targets="numbers", min_loss=_least_squares))


@hashed_as("least squares")
def _least_squares(inputs: np.ndarray, targets: np.ndarray) -> float:
    """Return the lowest mean loss, computed in float64."""
    features = np.column_stack([inputs.reshape(len(inputs), -1).astype(float), np.ones(len(inputs))])
    values = targets.reshape(len(targets), -1).astype(float)
    errors = features @ np.linalg.lstsq(features, values, rcond=None)[0] - values
    return 0.5 * float(np.square(errors).sum()) / len(inputs)
