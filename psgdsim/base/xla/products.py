"""Matrix products in the full precision of the operands, for codecs, optimizers and strategies.

By default, recent GPUs multiply float32 as TF32, which has three digits. That suits a model, but a decoded or averaged
update would be rounded as if sent in 16 bits. On a CPU, the precision changes nothing.
"""

from __future__ import annotations

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array


def matmul(left: Array, right: Array) -> jax.Array:
    """Return `left @ right`, never through TF32."""
    return jnp.matmul(left, right, precision="highest")
