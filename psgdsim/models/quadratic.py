"""A quadratic with a known optimum and known noise, which tests can solve analytically."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.settings import NonNegative, Positive
from psgdsim.base.types import Params
from psgdsim.models.base import Facts, Model, register_model

Finite = Annotated[float, Field(allow_inf_nan=False)]

NOISE_SEED = 0
"""Seed of the noise; fixed, so that sample i has the same noise in every run."""

MAX_NOISE_VALUES = 2**22
"""The maximum number of noise values in memory at once; larger batches redraw the noise for the gradient."""


@register_model("quadratic")
def quadratic(
    dim: Annotated[int, Field(ge=1, le=10_000_000)] = 1,
    curvature: Positive | tuple[Positive, ...] = 1.0,
    optimum: Finite | tuple[Finite, ...] = 0.0,
    start: Finite | tuple[Finite, ...] = 1.0,
    noise: NonNegative = 0.0,
) -> Model:
    """Minimise a quadratic with a known optimum and known gradient noise; needs `data: {kind: none}`.

    The loss of sample i is 0.5 (w - w*)^T diag(a) (w - w*) + noise <z_i, w - w*>, with z_i standard normal and derived
    from the sample's id. So the gradient of a batch of B samples is a (w - w*) + noise mean(z_i), with a standard
    deviation of noise / sqrt(B) per coordinate. The stationary variance of SGD with learning rate eta is eta noise^2 /
    (B a (2 - eta a)). The loss of a sample may be negative. The only parameter is `{"weight": (dim,)}`, in float32.

    Note:
        Over m samples, the minimum is at w* - noise mean(z) / a, about noise / (a sqrt(m)) from w* per coordinate.
        Evaluations omit the noise if m times `dim` exceeds 2^28, because the mean noise is then negligible.

    Args:
        dim: number of parameters.
        curvature: diagonal of the Hessian, a; one number, or one per coordinate.
        optimum: the minimum, w*; one number, or one per coordinate.
        start: initial w, independent of the seed; one number, or one per coordinate.
        noise: standard deviation of one sample's gradient, per coordinate.
    """
    a, goal, first = (
        _per_coordinate(name, value, dim)
        for name, value in (("curvature", curvature), ("optimum", optimum), ("start", start))
    )

    def init(_key: jax.Array, input_shape: tuple[int, ...], _num_outputs: int) -> Params:
        if input_shape != ():
            raise ScenarioError(f"model 'quadratic' needs data 'none'; got samples of shape {input_shape}")
        return {"weight": jnp.broadcast_to(jnp.asarray(first, "float32"), (dim,))}

    def offset_of(params: Params) -> jax.Array:
        offset: jax.Array = params["weight"] - jnp.asarray(goal, "float32")
        return offset

    def bowl(offset: jax.Array) -> jax.Array:
        return 0.5 * jnp.sum(jnp.asarray(a, "float32") * offset**2)

    def apply(params: Params, inputs: jax.Array) -> jax.Array:
        offset = offset_of(params)
        return bowl(offset) + _noise_term(inputs, offset, noise)

    return Model(
        init,
        apply,
        loss=lambda outputs, _targets: outputs,
        facts=Facts(
            expected_loss=lambda params: bowl(offset_of(params)),
            min_loss=lambda _inputs, _targets: 0.0,
            least_values=dim,
            targets="none",
        ),
    )


def _per_coordinate(name: str, value: float | tuple[float, ...], dim: int) -> float | tuple[float, ...]:
    """Validate and return a single number, or one number per coordinate."""
    if isinstance(value, int | float):
        return value
    if len(value) != dim:
        raise ValueError(f"{name}: expected one number or {dim} of them (dim: {dim}); got {len(value)}")
    return tuple(value)


def _noise_term(ids: jax.Array, offset: jax.Array, noise: float) -> jax.Array:
    """Return noise * <z_i, offset> for each sample id i, `(samples,)`."""
    if noise == 0:
        return jnp.zeros(ids.shape, "float32")
    root = jax.random.key(NOISE_SEED)

    def sample_noise(sample: jax.Array) -> jax.Array:
        return jax.random.normal(jax.random.fold_in(root, sample), offset.shape, "float32")

    if ids.size * offset.size <= MAX_NOISE_VALUES:
        return noise * (jax.vmap(sample_noise)(ids) @ offset)
    rows = max(1, MAX_NOISE_VALUES // offset.size)
    terms: jax.Array = jax.lax.map(jax.checkpoint(lambda sample: sample_noise(sample) @ offset), ids, batch_size=rows)
    return noise * terms
