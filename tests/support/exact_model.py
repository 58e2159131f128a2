"""A model whose training rounds nothing, so that stored runs of it have the same bits on every machine."""

import jax.numpy as jnp

from psgdsim.models import Model, register_model


@register_model("exact_bowl")
def exact_bowl() -> Model:
    """Minimize the squared distance of two parameters from one."""
    return Model(
        init=lambda _key, _shape, _num_outputs: {"w": jnp.array([0.0, 4.0])},
        apply=lambda params, inputs: jnp.broadcast_to(params["w"], (len(inputs), 2)),
        loss=lambda outputs, _targets: jnp.sum((outputs - 1) ** 2, axis=1) / 2,
    )
