"""Run any model in bfloat16 or in mixed precision."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Literal, get_args

from psgdsim.base.errors import name_hint
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.models.base import STATE_KEY, Model

Precision = Literal["float32", "bfloat16", "mixed"]


@remembers_call
def in_precision(model: Model, dtype: Precision) -> Model:
    """Convert a float32 model to another precision; outputs, loss and state stay in float32.

    Args:
        model: a model that computes in the dtype of its parameters and inputs.
        dtype: `bfloat16` for parameters, gradients and arithmetic, which halves the bytes. `mixed` for the arithmetic
            alone: small steps are then not lost to rounding, and gradients are sent in float32.

    Raises:
        ValueError: there is no such precision.
    """
    if dtype not in get_args(Precision):
        raise ValueError(f"dtype: unknown precision {dtype!r}; {name_hint(dtype, get_args(Precision))}")
    if dtype == "float32":
        return model
    if model.setup.prepare is not None:
        raise ValueError("dtype: a PyTorch module computes in its own precision; use module.to(torch.bfloat16)")

    def halved(params: Params) -> Params:
        half = _cast_floats(params, "bfloat16")
        return half if model.stateful_apply is None else {**half, STATE_KEY: params[STATE_KEY]}

    def in_half(apply: Callable[..., Any] | None) -> Any:
        if apply is None:
            return None
        return lambda params, inputs, *key: _cast_floats(
            apply(halved(params), _cast_floats(inputs, "bfloat16"), *key), "float32"
        )

    return replace(
        model,
        init=model.init if dtype == "mixed" else lambda *arguments: halved(model.init(*arguments)),
        apply=in_half(model.apply),
        noisy_apply=in_half(model.noisy_apply),
        stateful_apply=in_half(model.stateful_apply),
        stages=tuple(replace(stage, apply=in_half(stage.apply)) for stage in model.stages),
    )


def _cast_floats(tree: PyTree, dtype: str) -> Any:

    def cast(leaf: Array) -> Any:
        return leaf.astype(dtype) if jnp.issubdtype(getattr(leaf, "dtype", int), jnp.floating) else leaf

    return jax.tree.map(cast, tree)
