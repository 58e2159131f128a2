"""Building blocks of the models: initialization, dense layers, activations and losses."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final, Literal

from pydantic import Field

from psgdsim.base.errors import ScenarioError, name_hint
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Params
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.base.user_code.own_objects import hashed_as
from psgdsim.models.base import Model, Stage

Width = Annotated[int, Field(ge=1, le=65536)]
"""Number of units or channels of a layer."""

Widths = Annotated[tuple[Width, ...], Field(max_length=64)]
"""The widths of layers, in order; may be empty."""

Dropout = Annotated[float, Field(ge=0, lt=1)]
"""The fraction of values set to 0 during training."""

SMALLEST_SIDE: Final = 4
"""The minimum height and width of an image, since models halve each side twice."""

Activation = Literal["tanh", "relu", "sigmoid", "gelu"]

Initialization = Literal["glorot", "pytorch"]
Padding = Literal["same", "valid"]


def activation_function(name: Activation) -> Callable[[jax.Array], jax.Array]:
    """Return the activation function with this name.

    `gelu` is the tanh approximation of Hendrycks and Gimpel, arXiv 1606.08415.

    Raises:
        ValueError: no activation has that name.
    """
    functions: dict[str, Callable[[jax.Array], jax.Array]] = {
        "tanh": jax.numpy.tanh,
        "relu": jax.nn.relu,
        "sigmoid": jax.nn.sigmoid,
        "gelu": jax.nn.gelu,
    }
    if name not in functions:
        raise ValueError(f"no activation is called {name!r}; {name_hint(name, functions)}")
    return functions[name]


def num_features(input_shape: tuple[int, ...]) -> int:
    """Return the length of one flattened input sample.

    Raises:
        ScenarioError: the inputs are only sample ids.
    """
    if not input_shape:
        raise ScenarioError(
            "this model needs feature vectors, but the data has only sample ids; use model 'quadratic', "
            "or data that has features, such as 'digits'"
        )
    return math.prod(input_shape)


def flatten(inputs: jax.Array) -> jax.Array:
    """Flatten each sample: `(samples, *input_shape)` to `(samples, features)`."""
    return inputs.reshape(inputs.shape[0], -1)


def glorot_uniform(key: jax.Array, shape: tuple[int, ...]) -> jax.Array:
    """Draw float32 weights uniformly from [-L, L], L = sqrt(6 / (fan_in + fan_out)).

    Source: Glorot and Bengio, "Understanding the Difficulty of Training Deep Feedforward Neural Networks",
    AISTATS 2010, equation 16.

    Args:
        key: a jax random key.
        shape: `(*window, inputs, outputs)`; fan-in and fan-out are `inputs` and `outputs` times the window size.
    """
    *window, inputs, outputs = shape
    limit = math.sqrt(6.0 / (math.prod(window) * (inputs + outputs)))
    return jax.random.uniform(key, shape, "float32", -limit, limit)


def init_layer(key: jax.Array, shape: tuple[int, ...], scheme: Initialization = "glorot") -> dict[str, jax.Array]:
    """Return a layer: a `weight`, `(*window, inputs, outputs)`, and a `bias`, `(outputs,)`.

    With `glorot` the bias is zero. With `pytorch` both are uniform within 1 / sqrt(fan_in), as in `torch.nn.Linear`.
    """
    if scheme == "glorot":
        return {"bias": jnp.zeros(shape[-1], "float32"), "weight": glorot_uniform(key, shape)}
    limit, (bias_key, weight_key) = math.prod(shape[:-1]) ** -0.5, jax.random.split(key)
    return {
        "bias": jax.random.uniform(bias_key, shape[-1:], "float32", -limit, limit),
        "weight": jax.random.uniform(weight_key, shape, "float32", -limit, limit),
    }


def init_dense_stack(key: jax.Array, widths: tuple[int, ...], scheme: Initialization) -> list[dict[str, jax.Array]]:
    """Return dense layers from each width to the next; layer i's key is `fold_in(key, i)`."""
    shapes = list(itertools.pairwise(widths))
    return [init_layer(jax.random.fold_in(key, i), shape, scheme) for i, shape in enumerate(shapes)]


def num_weights(widths: tuple[int, ...]) -> int:
    """Return the number of weights between dense layers of these widths."""
    return sum(inputs * outputs for inputs, outputs in itertools.pairwise(widths))


def dense(layer: dict[str, Any], inputs: jax.Array) -> jax.Array:
    """Return `inputs @ weight + bias`."""
    outputs: jax.Array = inputs @ layer["weight"] + layer["bias"]
    return outputs


@hashed_as("dense layer")
def first_dense(layer: dict[str, Any], inputs: jax.Array) -> jax.Array:
    """Apply `dense` to flattened samples."""
    return dense(layer, flatten(inputs))


def dense_stack(name: str, num: int, activation: Activation) -> tuple[Stage, ...]:
    """Return the stages of the dense layers under the key `name`, on flat samples; the last has no activation."""

    def later(layer: dict[str, Any], inputs: jax.Array) -> jax.Array:
        return dense(layer, activation_function(activation)(inputs))

    return tuple(Stage((name, i), later if i else first_dense) for i in range(num))


def dense_with_dropout(
    layers: Sequence[dict[str, Any]], inputs: jax.Array, activation: Activation, rate: float, key: jax.Array
) -> jax.Array:
    """Apply the layers of `dense_stack` in training, with dropout after each activation."""
    values = first_dense(layers[0], inputs)
    for i, layer in enumerate(layers[1:]):
        values = dense(layer, apply_dropout(activation_function(activation)(values), rate, jax.random.fold_in(key, i)))
    return values


def image_shape(model: str, input_shape: tuple[int, ...]) -> tuple[int, int, int]:
    """Return the height, width and channels of an input sample."""
    if len(input_shape) not in (2, 3) or min(input_shape[:2]) < SMALLEST_SIDE:
        raise ScenarioError(
            f"model {model!r} needs images (height, width) or (height, width, channels), each side at least "
            f"{SMALLEST_SIDE}; got samples of shape {input_shape}"
        )
    height, width, *depth = input_shape
    return height, width, depth[0] if depth else 1


def convolve(layer: dict[str, Any], images: jax.Array, stride: int = 1, padding: Padding = "same") -> jax.Array:
    """Convolve `(samples, height, width, channels)`; with `same`, zero padding preserves the size at stride 1."""
    order, strides = ("NHWC", "HWIO", "NHWC"), (stride, stride)
    convolved = jax.lax.conv_general_dilated(images, layer["weight"], strides, padding.upper(), dimension_numbers=order)
    bias: jax.Array = layer["bias"]
    return convolved + bias


@hashed_as("cross entropy")
def cross_entropy(outputs: jax.Array, targets: jax.Array) -> jax.Array:
    """Return -log softmax(outputs)[target] for each sample [nat].

    Args:
        outputs: logits, `(samples, classes)`.
        targets: class indices, `(samples,)`.

    Returns:
        Losses, `(samples,)`.

    Raises:
        ScenarioError: the targets are not class indices.
    """
    if not jnp.issubdtype(targets.dtype, jnp.integer):
        raise ScenarioError(
            "this model classifies, but the data has numbers to predict; use model 'linear_regression', or 'mlp' with "
            "loss: squared_error, or a module with predict='number'"
        )
    if targets.ndim >= outputs.ndim:
        raise ScenarioError("this model predicts one class per sample, but the data is text; use model 'transformer'")
    chosen = jax.nn.one_hot(targets, outputs.shape[-1], dtype=outputs.dtype)
    return -jnp.sum(chosen * jax.nn.log_softmax(outputs), axis=-1)


@hashed_as("half squared error")
def half_squared_error(outputs: jax.Array, targets: jax.Array) -> jax.Array:
    """Return half the squared error of each sample; targets are `(samples, width)`, or `(samples,)` for width 1."""
    if not jnp.issubdtype(targets.dtype, jnp.floating):
        raise ScenarioError(
            "this model fits numbers, but the data has classes; use model 'softmax_regression' or 'mlp'"
        )
    return 0.5 * jnp.sum((outputs - targets.reshape(outputs.shape)) ** 2, axis=-1)


@hashed_as("right class")
def is_argmax(outputs: jax.Array, targets: jax.Array) -> jax.Array:
    """Return for each sample whether the target class has the largest logit; ties go to the lowest class."""
    return jnp.argmax(outputs, axis=-1) == targets


@hashed_as("token loss")
def token_loss(outputs: jax.Array, targets: jax.Array) -> jax.Array:
    """Return the mean cross-entropy over the tokens of each sample [nat]."""
    return cross_entropy(outputs, targets).mean(axis=-1)


@hashed_as("right tokens")
def share_right(outputs: jax.Array, targets: jax.Array) -> jax.Array:
    """Return the fraction of correctly predicted tokens in each sample."""
    return is_argmax(outputs, targets).mean(axis=-1)


@dataclass(frozen=True)
class MaskedTokenLoss:
    """Per-sample terms whose mean is the mean cross-entropy of all targets other than -1 [nat].

    The gradient is taken of the sum over these targets, divided by the number of samples times `answer_length`. Each
    token then has the same weight, however a step is divided among workers and micro-batches, which are weighted by
    sample count.

    Args:
        answer_length: the mean number of such targets in a training sample.
    """

    answer_length: float

    def __call__(self, outputs: jax.Array, targets: jax.Array) -> jax.Array:
        """Return the terms, `(samples,)`."""
        mask = targets >= 0
        sums = jnp.where(mask, cross_entropy(outputs, targets), 0).sum(axis=-1)
        fixed = jax.lax.stop_gradient(sums)
        return fixed / mask.sum(axis=-1).mean() + (sums - fixed) / self.answer_length


def apply_dropout(values: jax.Array, rate: float, key: jax.Array) -> jax.Array:
    """Apply dropout: zero a random fraction of the values and rescale the rest to preserve the mean.

    Source: Srivastava et al., "Dropout: A Simple Way to Prevent Neural Networks from Overfitting", JMLR 2014.
    """
    return jnp.where(jax.random.bernoulli(key, 1 - rate, values.shape), values / (1 - rate), 0).astype(values.dtype)


@remembers_call
def classifier(
    init: Callable[[jax.Array, tuple[int, ...], int], Params],
    apply: Callable[[Params, jax.Array], jax.Array],
    noisy_apply: Callable[[Params, jax.Array, jax.Array], jax.Array] | None = None,
) -> Model:
    """Return a model with one logit per class and the cross-entropy loss."""
    return Model(init, apply, cross_entropy, is_argmax, noisy_apply=noisy_apply)
