"""Linear sketches: values are summed into hashed buckets, from which the large values can be recovered."""

from __future__ import annotations

from typing import Annotated, Any, NamedTuple

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Share
from psgdsim.codecs.base import DEFAULT_MOMENTUM, Codec, Reduction, flat, has_momentum, register_codec
from psgdsim.codecs.noise import hash_word
from psgdsim.codecs.other_names import REJECTED_FEEDBACK_KEYS
from psgdsim.codecs.selection import top_k_indices
from psgdsim.codecs.sparse_packing import num_kept

SketchRows = Annotated[int, Field(ge=1, le=64)]
SketchColumns = Annotated[int, Field(ge=1, le=2**26)]
Seed = Annotated[int, Field(ge=0, lt=2**32)]


class Sketch(NamedTuple):
    """The parameters and operations of a count sketch.

    Attributes:
        rows: r, independent estimates of each value.
        columns: c, buckets per row.
        ratio: the fraction of the values that is recovered from a sketch.
        seed: the seed of the hash functions.
    """

    rows: int
    columns: int
    ratio: float
    seed: int

    def project(self, vector: jax.Array) -> jax.Array:
        """Return the `(r, c)` sketch of a vector: each row adds each value, with a random sign, to a random bucket."""

        def row(index: jax.Array) -> jax.Array:
            buckets, signs = self._hash(index, vector)
            return jax.ops.segment_sum(signs * vector, buckets, self.columns)

        sums: jax.Array = jax.lax.map(row, _row_numbers(self.rows))
        return sums

    def estimates(self, sketch: jax.Array, like: jax.Array) -> jax.Array:
        """Estimate each value from a sketch, as the median of the rows' estimates."""

        def row(indexed_row: tuple[jax.Array, jax.Array]) -> jax.Array:
            buckets, signs = self._hash(indexed_row[0], like)
            estimates: jax.Array = signs * indexed_row[1][buckets]
            return estimates

        return jnp.median(jax.lax.map(row, (_row_numbers(self.rows), sketch)), axis=0)

    def recover_top_k(self, sketch: jax.Array, like: jax.Array) -> jax.Array:
        """Return a vector with the k largest estimates at their indices and zeros elsewhere."""
        estimates = self.estimates(sketch, like)
        indices = top_k_indices(estimates, num_kept(self.ratio, like.size))
        return jnp.zeros_like(like).at[indices].set(estimates[indices], indices_are_sorted=True)

    def _hash(self, row: jax.Array, like: jax.Array) -> tuple[Any, Any]:
        """Return the bucket and the sign of each value in one row."""
        start = hash_word(jnp.asarray(self.seed, jnp.uint32) + jnp.uint32(0x9E3779B9) * (row + 1))
        words = hash_word(hash_word(jnp.arange(like.size, dtype=jnp.uint32) ^ start) + start)
        buckets = hash_word(words) % self.columns
        return buckets.astype(jnp.int32), jnp.where(words >> 31, -1, 1).astype(like.dtype)


def _row_numbers(rows: int) -> Any:
    return jnp.arange(rows, dtype=jnp.uint32)


@register_codec("count_sketch")
def count_sketch(
    rows: SketchRows = 5, columns: SketchColumns = 1000, ratio: Share = 0.01, seed: Seed | None = None
) -> Codec:
    """Send a count sketch, and decode the largest values from the sum of all ranks' sketches.

    The update, one vector of D values, is added into r rows of c buckets: bucket S[j, h_j(i)] gets s_j(i) x_i, with
    hash functions h_j and random signs s_j. The estimate of x_i is the median over j of s_j(i) S[j, h_j(i)]; the k =
    max(1, floor(ratio D)) largest estimates are decoded. Sketches are linear: an all-reduce sums them in one round.

    Wire size: 32 r c bits.

    Error: the estimate from one row is unbiased, with variance at most ||x||^2 / c. Keep k well below c: otherwise
    noise is decoded, and error feedback lets the noise grow.

    Source: Charikar, Chen and Farach-Colton, "Finding frequent items in data streams", ICALP 2002; Ivkin et al.,
    "Communication-efficient Distributed SGD with Sketching", NeurIPS 2019, arXiv 1903.04488.

    Args:
        rows: estimates per value, r.
        columns: buckets per row, c.
        ratio: share of the values that is decoded, k/D.
        seed: seed of the hash functions; null for the scenario's.
    """
    sketch = Sketch(rows, columns, ratio, 0 if seed is None else seed)

    def encode(update: jax.Array, state: Any, _key: jax.Array) -> tuple[jax.Array, Any]:
        return sketch.project(update), state

    def decode(payload: jax.Array, state: Any, like: jax.Array) -> tuple[jax.Array, Any]:
        return sketch.recover_top_k(payload, like), state

    def add_up(update: jax.Array, _state: Any, _totals: Any, _key: jax.Array) -> jax.Array:
        return sketch.project(update)

    def finish(update: jax.Array, state: Any, totals: Any, _world_size: Any) -> tuple[jax.Array, Any]:
        return sketch.recover_top_k(totals[0], update), state

    return flat(Codec(lambda _like: (), encode, decode, reduction=Reduction((add_up,), finish)))


@has_momentum("velocity")
class _FetchSgdState(NamedTuple):
    """The state of `fetch_sgd`: the momentum sketch U and the error sketch E."""

    velocity: Any
    error: Any


@register_codec("fetch_sgd")
@also_called(keys=REJECTED_FEEDBACK_KEYS)
def fetch_sgd(
    rows: SketchRows = 5,
    columns: SketchColumns = 1000,
    ratio: Share = 0.01,
    momentum: Annotated[float, Field(ge=0, lt=1)] | None = None,
    seed: Seed | None = None,
) -> Codec:
    """Send count sketches, with momentum and error feedback inside the sketches: FetchSGD.

    With T the sum of all ranks' sketches (see `count_sketch`):
    - `U <- m U + T` (momentum), `E <- E + U` (error)
    - decode d, the k largest values in E
    - set to 0 all buckets of U and E that a value of d hashes to.

    In an all-reduce every rank acts as the paper's server. A parameter server decodes each worker's sketch
    separately and keeps U and E for each.

    Wire size: 32 r c bits.

    Source: Rothchild et al., "FetchSGD: Communication-Efficient Federated Learning with Sketching", ICML 2020, arXiv
    2007.07682.

    Note:
        The paper subtracts the sketch of d from E and leaves U unchanged. That diverges if d contains noise, so this
        codec zeroes the buckets, as the authors' code does. If all values are decoded, no momentum remains. E is kept
        in units of gradients, so it is exact at a constant learning rate.

    Args:
        rows: estimates per value, r.
        columns: buckets per row, c.
        ratio: share of the values that is decoded, k/D.
        momentum: momentum factor, m, as in `dgc`.
        seed: seed of the hash functions; null for the scenario's.
    """
    sketch = Sketch(rows, columns, ratio, 0 if seed is None else seed)
    kept = DEFAULT_MOMENTUM if momentum is None else momentum

    def init(like: jax.Array) -> tuple[Any, Any]:
        zeros = jnp.zeros((rows, columns), like.dtype)
        return _FetchSgdState(zeros, zeros)

    def encode(update: jax.Array, state: Any, _key: jax.Array) -> tuple[jax.Array, Any]:
        return sketch.project(update), state

    def decode(payload: jax.Array, state: tuple[Any, Any], like: jax.Array) -> tuple[jax.Array, tuple[Any, Any]]:
        velocity = payload if state[0] is None else kept * state[0] + payload
        error = state[1] + velocity
        decoded = sketch.recover_top_k(error, like)
        is_untouched = sketch.project(decoded) == 0
        return decoded, _FetchSgdState(
            None if state[0] is None else jnp.where(is_untouched, velocity, 0), jnp.where(is_untouched, error, 0)
        )

    def add_up(update: jax.Array, _state: Any, _totals: Any, _key: jax.Array) -> jax.Array:
        return sketch.project(update)

    def finish(update: jax.Array, state: Any, totals: Any, _world_size: Any) -> tuple[jax.Array, Any]:
        return decode(totals[0], state, update)

    codec = flat(Codec(init, encode, decode, reduction=Reduction((add_up,), finish)))
    return codec.declaring(has_feedback=True, momentum="sum" if kept else None)
