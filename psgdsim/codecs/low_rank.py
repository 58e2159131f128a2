"""Low-rank approximation: PowerSGD."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.arrays.layout import matrix_shape, to_matrix
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import RejectedAlias, accept_only, also_called
from psgdsim.base.parts.settings import Count
from psgdsim.base.types import Payload, PyTree
from psgdsim.base.xla.jit import traced_once
from psgdsim.base.xla.products import matmul
from psgdsim.codecs.base import Codec, Reduction, leafwise, register_codec
from psgdsim.codecs.feedback import error_feedback as with_feedback

_DEPENDENCE_TOLERANCE: Final = 1e-5
"""A column counts as linearly dependent if orthogonalisation leaves at most this fraction of its norm."""


@register_codec("power_sgd")
@also_called(
    keys={
        "r matrix_approximation_rank": "rank",
        "use_error_feedback ef": "error_feedback",
        "start_powerSGD_iter": RejectedAlias("psgdsim compresses from the first step on; remove it"),
        "warm_start": accept_only(True, RejectedAlias("each step starts from the last one's factor; remove it")),
    },
)
def power_sgd(rank: Count = 2, *, error_feedback: bool | None = None) -> Codec:
    """Send each matrix as the product of two thin ones, found by one step of the power method: PowerSGD.

    An array of two or more dimensions becomes an n x m matrix M, with a column for each of its m outputs. From the
    previous step's Q (initially random, the same on all ranks): `P = M Q`, orthonormalise P, `Q <- M^T P`; the decoded
    value is P Q^T. One-dimensional arrays, and matrices that would not become smaller, are sent unchanged.

    In an all-reduce, ranks first sum P and the unchanged arrays, then Q: the result approximates the sum of the
    gradients.

    Wire size: 32 r (n + m) bits per matrix with r = min(rank, n, m); 32 bits per unchanged value.

    Error: exact where the rank of M is at most r; ||P Q^T - M|| <= ||M||. Biased, so a run adds error feedback.

    Source: Vogels, Karimireddy and Jaggi, "PowerSGD: Practical Low-Rank Gradient Compression for Distributed
    Optimization", NeurIPS 2019, arXiv 1905.13727.

    Note:
        The columns of Q are made orthonormal, too. A column that depends on earlier columns (after an M that is zero
        or has a lower rank) is replaced by a fixed orthogonal direction, so that the column does not stay zero.

    Args:
        rank: columns of P and Q, r.
        error_feedback: whether to carry the error over, as the paper and PyTorch's hook do. With null, a run does so
            unless the strategy or an outer codec has error feedback, or the outer codec is your own.
    """

    def init(like: jax.Array) -> Any:
        num_columns = _num_columns(like, rank)
        if num_columns == 0:
            return ()
        size = like.shape[-1], num_columns
        return jax.random.normal(jax.random.key(0), size, jnp.float32).astype(like.dtype)

    def encode(update: jax.Array, state: Any, _key: jax.Array) -> tuple[Any, Any]:
        if _num_columns(update, rank) == 0:
            return update, state
        matrix = to_matrix(update)
        left = orthonormalize(matmul(matrix, orthonormalize(state)))
        right = matmul(matrix.T, left)
        return {"left": left, "right": right}, right

    def decode(payload: Payload, state: Any, like: jax.Array) -> tuple[jax.Array, Any]:
        if _num_columns(like, rank) == 0:
            return payload, state
        return matmul(payload["left"], payload["right"].T).reshape(like.shape), state

    matrix_codec = Codec(init, encode, decode, reduction=_reduction(rank), is_structured=True, is_oriented=True)
    codec = leafwise(matrix_codec).declaring(needs_matrices=True, rank_key="rank")
    return with_feedback(codec) if error_feedback else codec


def _num_columns(like: PyTree, rank: int) -> int:
    """Return the number of columns of an array's factors; 0 if the array is sent unchanged."""
    if len(like.shape) < 2:
        return 0
    rows, columns = matrix_shape(like.shape)
    num = min(rank, rows, columns)
    return num if num * (rows + columns) < rows * columns else 0


def _reduction(rank: int) -> Reduction:
    def first(update: jax.Array, state: Any, _totals: Any, _key: jax.Array) -> Any:
        is_uncompressed = _num_columns(update, rank) == 0
        return update if is_uncompressed else matmul(to_matrix(update), orthonormalize(state))

    def second(update: jax.Array, _state: Any, totals: Any, _key: jax.Array) -> Any:
        is_uncompressed = _num_columns(update, rank) == 0
        return () if is_uncompressed else matmul(to_matrix(update).T, orthonormalize(totals[0]))

    def finish(update: jax.Array, state: Any, totals: Any, world_size: Any) -> tuple[Any, Any]:
        if _num_columns(update, rank) == 0:
            return totals[0], state
        total = matmul(orthonormalize(totals[0]), totals[1].T).reshape(update.shape)
        return total, totals[1] / world_size

    return Reduction((first, second), finish)


@traced_once
def orthonormalize(matrix: jax.Array) -> jax.Array:
    """Return orthonormal columns that span a matrix's columns, by Gram-Schmidt with reorthogonalisation.

    A column that depends on earlier columns is replaced by a fixed direction orthogonal to them.

    Args:
        matrix: `(n, r)` with r <= n.

    Returns:
        `(n, r)`.
    """
    spare = jax.random.normal(jax.random.key(1), matrix.shape, jnp.float32).astype(matrix.dtype)

    def orthogonalize(column: jax.Array, basis: jax.Array) -> tuple[jax.Array, jax.Array]:
        """Orthogonalise against `basis`; return the direction and whether the column is linearly independent."""
        largest = jnp.max(jnp.abs(column))
        column = column / jnp.where(largest > 0, largest, 1)
        initial_length = jnp.linalg.norm(column)
        for _ in range(2):
            column = column - matmul(basis, matmul(basis.T, column))
        length = jnp.linalg.norm(column)
        return column / jnp.where(length > 0, length, 1), length > _DEPENDENCE_TOLERANCE * initial_length

    def add_column(i: jax.Array, basis: jax.Array) -> jax.Array:
        direction, is_independent = orthogonalize(matrix[:, i], basis)
        fallback, _ = orthogonalize(spare[:, i], basis)
        return basis.at[:, i].set(jnp.where(is_independent, direction, fallback))

    columns: jax.Array = jax.lax.fori_loop(0, matrix.shape[1], add_column, jnp.zeros_like(matrix))
    return columns
