"""Delay compensation: a first-order correction of a stale gradient for later changes to the model."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.parts.settings import NonNegative
from psgdsim.base.types import Params
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Kernel


@dataclass(frozen=True)
class DelayCompensation:
    """A correction for gradients computed at older parameters; runs on the server and sends nothing.

    Args:
        init: `(like) -> state`: the state kept for each worker, besides the parameters sent to that worker.
        correct: `(gradient, params, read, state) -> (gradient, state)`: estimates the gradient at `params` from the
            gradient at `read`. All are pytrees of the same shapes.
    """

    init: Callable[[Any], Any]
    correct: Callable[[Any, Any, Any, Any], tuple[Any, Any]]

    @cached_property
    def start(self) -> Kernel:
        """`init` as a kernel."""
        return Kernel("init_compensation", lazy_jit(self.init))

    @cached_property
    def compensate(self) -> Kernel:
        """`correct` as a kernel."""
        return Kernel("compensate", lazy_jit(self.correct))


delay_compensations = PartRegistry("delay compensation", product=DelayCompensation)
register_delay_compensation = delay_compensations.register


@register_delay_compensation("constant")
def constant(lambda0: NonNegative = 0.04) -> DelayCompensation:
    """Correct stale gradients to first order, with the outer product of the gradient as its Hessian: DC-ASGD-c.

    The server applies g + lambda0 g g (w - w_read), elementwise, and stores the parameters that each worker read last.

    Source: Zheng et al., ICML 2017, arXiv 1609.08326.

    Args:
        lambda0: strength of the correction; 0 for none.
    """

    def correct(gradient: Params, params: Params, read: Any, state: Any) -> tuple[Any, Any]:
        return jax.tree.map(lambda g, now, then: g + lambda0 * g * g * (now - then), gradient, params, read), state

    return DelayCompensation(lambda _like: (), correct)


@register_delay_compensation("adaptive")
def adaptive(
    lambda0: NonNegative = 2.0,
    decay: Annotated[float, Field(ge=0, lt=1)] = 0.95,
    eps: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 1e-7,
) -> DelayCompensation:
    """Correct stale gradients like `constant`, but less where gradients are large: DC-ASGD-a.

    The server applies g + lambda0 / sqrt(s + eps) g g (w - w_read), elementwise, where `s <- decay s + (1 - decay) g g`
    is a running mean for each worker. The server stores 2 D numbers per worker.

    Source: Zheng et al., ICML 2017, arXiv 1609.08326.

    Note:
        The paper's algorithm has one running mean for all workers. Here, as in the authors' code, each worker has a
        separate running mean.

    Args:
        lambda0: strength of the correction; 0 for none.
        decay: decay rate of the running mean, per gradient.
        eps: added to the running mean inside the square root.
    """

    def correct(gradient: Params, params: Params, read: Any, state: Any) -> tuple[Any, Any]:
        squares = jax.tree.map(lambda m, g: decay * m + (1 - decay) * g * g, state, gradient)
        corrected = jax.tree.map(
            lambda g, now, then, m: g + lambda0 / (m + eps) ** 0.5 * g * g * (now - then),
            gradient,
            params,
            read,
            squares,
        )
        return corrected, squares

    return DelayCompensation(lambda like: jax.tree.map(jnp.zeros_like, like), correct)
