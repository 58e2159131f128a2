"""Robust aggregation rules: alternatives to the mean, which one faulty worker can move arbitrarily."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Annotated, Any, Final, NamedTuple

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import FamilyAliases, RejectedAlias, also_called
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.parts.settings import Count, Positive
from psgdsim.base.types import Key, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.base.xla.products import matmul
from psgdsim.core.node import Kernel
from psgdsim.strategies.common.matrix_functions import MatrixFunction
from psgdsim.strategies.common.ops import stack_updates, unravel_update

NumFaulty = Annotated[int, Field(ge=0)]
Iterations = Annotated[int, Field(ge=1, le=10_000)]

MAX_UNROLLED_SORT: Final = 8
"""Up to this many updates are sorted by exchanges of whole vectors, which on a CPU is much faster than `sort`."""

MAX_LOOPED_SORT: Final = 128
"""Up to this many updates, a CPU loops over the exchanges; the cost is quadratic, so more updates go to `sort`."""

SORT_BLOCK_SIZE: Final = 1000
"""The number of coordinates that the exchange loop sorts at a time, chosen to fit in the cache."""

CONTACT_TOLERANCE: Final = 1e-6
"""A point is on an update if the distance is at most this share of the point's norm, to allow for rounding."""


class AggregationContext(NamedTuple):
    """The state and the random key that an aggregation rule may use.

    Attributes:
        previous: the result of the previous aggregation, `(d,)`; zeros at first.
        key: a jax random key that differs in every aggregation.
    """

    previous: Any
    key: Key


@dataclass(frozen=True)
class Aggregation:
    """A rule that combines equally weighted updates on the server, without sending messages.

    Args:
        combine: `(updates) -> update`, from shape `(n, d)` to `(d,)`, in at least float32. A pure jax function is
            jitted. Any other runs as Python, with seeded global generators; a callable object may then keep state in
            its attributes, which checkpoints save.
        least: the minimum number of updates a scenario must provide. After workers are lost, there may be as few as
            one.
        needs_context: whether `combine` takes a second argument, with the fields `previous` (the last result, zeros at
            first) and `key` (a new jax random key).
        inner: the rule that `combine` calls, if any.
    """

    combine: Callable[..., Any]
    least: int = 1
    needs_context: bool = False
    inner: Aggregation | None = None

    def check(self, num: int) -> None:
        """Raise `ValueError` if `num` updates are too few."""
        if num < self.least:
            raise ValueError(f"aggregation: expected the updates of at least {self.least} workers at a time; got {num}")

    @cached_property
    def kernel(self) -> Kernel:
        """`(trees) -> tree`, or with context `(trees, previous tree, seed) -> tree`: `combine` on flattened updates."""

        def aggregate(updates: Sequence[PyTree], previous: PyTree = None, seed: int = 0) -> Any:
            return unravel_update(self._combine(stack_updates(updates), previous, seed), updates[0])

        return Kernel("aggregate", lazy_jit(aggregate))

    @property
    def function(self) -> MatrixFunction:
        """The rule as a server runs it."""
        user_code = self.combine if self.inner is None else self.inner.function.user_code
        return MatrixFunction("aggregation", self._combine, self.kernel, user_code, lambda update: (update, 0))

    def _combine(self, matrix: Any, previous: PyTree = None, seed: int = 0) -> Any:
        if not self.needs_context:
            return self.combine(matrix)
        return self.combine(matrix, AggregationContext(stack_updates([previous])[0], jax.random.key(seed)))


aggregations = PartRegistry(
    "aggregation",
    product=Aggregation,
    names=FamilyAliases(
        kinds={"mean average": RejectedAlias("the mean is the default; remove the aggregation")},
        keys={"f num_byzantine num_faulty num_malicious_clients num_malicious_nodes": "faulty"},
        usage_line="strategy: {kind: parameter_server, aggregation: $value}",
    ),
)
register_aggregation = aggregations.register


@register_aggregation("median")
@also_called("coordinate_median coordinate_wise_median")
def median() -> Aggregation:
    """Take the median of each coordinate.

    If fewer than half of the workers are faulty, the median lies between the smallest and the largest honest value. For
    an even count the median is the mean of the middle two, so the median of signs is their majority vote, and 0 for a
    tie.

    Source: Yin, Chen, Ramchandran and Bartlett, ICML 2018, arXiv 1803.01498.
    """
    return Aggregation(lambda updates: _trimmed_mean(updates, len(updates)))


@register_aggregation("trimmed_mean")
def trimmed_mean(faulty: NumFaulty = 1) -> Aggregation:
    """Take the mean of each coordinate without its f smallest and its f largest values.

    With at most f faulty workers, the result lies between the smallest and the largest honest value. The rule needs 2 f
    + 1 updates; where lost workers leave fewer, the result is the median.

    Source: Yin, Chen, Ramchandran and Bartlett, ICML 2018, arXiv 1803.01498, with beta = f / n.

    Args:
        faulty: number of faulty workers tolerated, f.
    """
    return Aggregation(lambda updates: _trimmed_mean(updates, faulty), 2 * faulty + 1)


def _trimmed_mean(updates: Any, num: int) -> Any:
    num = min(num, (len(updates) - 1) // 2)
    return _sort_coordinates(updates)[num : len(updates) - num].mean(axis=0)


def _sort_coordinates(updates: Any) -> Any:
    """Sort each coordinate. NaN comes last, so that it is cut off."""
    if len(updates) > MAX_UNROLLED_SORT:
        is_looped = (
            len(updates) <= MAX_LOOPED_SORT and updates.shape[1] >= SORT_BLOCK_SIZE and jax.default_backend() == "cpu"
        )
        return _sort_in_blocks(updates) if is_looped else jnp.sort(updates, axis=0)
    rows = list(jnp.where(jnp.isnan(updates), jnp.inf, updates))
    for phase in range(len(rows)):
        for i in range(phase % 2, len(rows) - 1, 2):
            rows[i], rows[i + 1] = jnp.minimum(rows[i], rows[i + 1]), jnp.maximum(rows[i], rows[i + 1])
    return jnp.stack(rows)


def _sort_in_blocks(updates: Any) -> Any:
    """Sort each coordinate by odd-even transposition, in a loop over blocks of coordinates."""
    num, size = updates.shape
    indices = jnp.arange(num)

    def exchange(phase: Any, block: Any) -> Any:
        partners = jnp.clip(indices + 1 - 2 * ((indices + phase) % 2), 0, num - 1)
        others = block[partners]
        return jnp.where((partners > indices)[:, None], jnp.minimum(block, others), jnp.maximum(block, others))

    padded = jnp.pad(jnp.where(jnp.isnan(updates), jnp.inf, updates), ((0, 0), (0, -size % SORT_BLOCK_SIZE)))
    blocks = padded.reshape(num, -1, SORT_BLOCK_SIZE).swapaxes(0, 1)
    blocks = jax.lax.map(lambda block: jax.lax.fori_loop(0, num, exchange, block), blocks)
    return blocks.swapaxes(0, 1).reshape(num, -1)[:, :size]


@register_aggregation("krum")
@also_called(keys={"m num_clients_to_keep": "selected"})
def krum(faulty: NumFaulty = 1, selected: Count = 1) -> Aggregation:
    """Select the update closest to its neighbours (Krum), or average several of the closest (Multi-Krum).

    The score of each of n updates is the sum of its squared distances to the n - f - 2 nearest others. The lowest
    scores win, and ties go to the lowest rank. The rule needs 2 f + 3 updates, and f more than are selected. If lost
    workers leave fewer, at least one neighbour counts and at most n - f updates are selected.

    Source: Blanchard, El Mhamdi, Guerraoui and Stainer, NIPS 2017, arXiv 1703.02757.

    Args:
        faulty: number of faulty workers tolerated, f.
        selected: number of updates averaged.
    """

    def combine(updates: Any) -> Any:
        num_honest = len(updates) - faulty
        distances = _squared_distances(updates)
        scores = jnp.sort(distances, axis=1)[:, : 1 + max(1, num_honest - 2)].sum(axis=1)  # the nearest is itself
        return updates[jnp.argsort(scores)[: max(1, min(selected, num_honest))]].mean(axis=0)

    return Aggregation(combine, max(2 * faulty + 3, faulty + selected))


def _squared_distances(updates: Any) -> Any:
    # Row by row: all pairs at once take n^2 d numbers, and inner products lose small distances to rounding.
    return jax.lax.map(lambda update: jnp.sum((updates - update) ** 2, axis=1), updates)


@register_aggregation("geometric_median")
@also_called("rfa")
def geometric_median(
    iterations: Iterations = 8, smoothing: Positive = 1e-6, *, line_search: bool = True
) -> Aggregation:
    """Approximate the point with the smallest sum of distances to the updates: RFA.

    Weiszfeld's algorithm starts at v = 0 and repeats `v <- sum_i b_i u_i / sum_i b_i`, with `b_i = 1 / max(nu, ||u_i -
    v||)`. The rule tolerates fewer than half of the workers being faulty.

    Source: Pillutla, Kakade and Harchaoui, "Robust Aggregation for Federated Learning", arXiv 1912.13445.

    Note:
        Weiszfeld's steps are tiny near an update, so a few updates of zeros would hold v at 0. With `line_search`, v
        starts at the median of each coordinate, and moves to the best point along conjugate directions.

    Args:
        iterations: number of iterations.
        smoothing: the smallest distance that counts, nu.
        line_search: `false` takes the paper's steps; only these use `smoothing`.
    """
    if line_search:
        return Aggregation(lambda updates: _minimize_distances(updates, iterations))

    def combine(updates: Any) -> Any:
        def improve(_: int, point: Any) -> Any:
            offsets, distances = _offsets_and_norms(updates, point)
            weights = 1 / jnp.maximum(smoothing, distances)
            return point + (weights * offsets).sum(axis=0) / weights.sum()

        return jax.lax.fori_loop(0, iterations, improve, jnp.zeros_like(updates[0]))

    return Aggregation(combine)


def _minimize_distances(updates: Any, iterations: int) -> Any:
    """Minimize the sum of distances by conjugate gradients (Polak-Ribiere) with exact line searches."""

    def improve(_: int, state: tuple[Any, Any, Any]) -> tuple[Any, Any, Any]:
        point, last_pull, direction = state
        offsets, distances = _offsets_and_norms(updates, point)
        is_apart = distances > CONTACT_TOLERANCE * jnp.linalg.norm(point)
        pull = jnp.where(is_apart, offsets / distances, 0).sum(axis=0)
        beta = matmul(pull, pull - last_pull) / matmul(last_pull, last_pull)
        direction = pull + jnp.where(is_apart.all() & jnp.isfinite(beta), jnp.maximum(beta, 0), 0) * direction
        unit = jnp.nan_to_num(direction / jnp.linalg.norm(direction))
        point += _line_search(matmul(offsets, unit), distances[:, 0]) * unit
        return point, pull * is_apart.all(), direction  # the gradient jumps at an update, so the next step starts anew

    start = _trimmed_mean(updates, len(updates))
    start = jnp.where(jnp.isfinite(start), start, 0)
    return jax.lax.fori_loop(0, iterations, improve, (start, jnp.zeros_like(start), jnp.zeros_like(start)))[0]


def _line_search(along: Any, distances: Any) -> Any:
    """Return the step >= 0 with the least sum of distances to points that are `along` ahead and `distances` away."""
    across = jnp.sqrt(jnp.maximum(distances - along, 0)) * jnp.sqrt(jnp.maximum(distances + along, 0))

    def halve(_: int, bounds: tuple[Any, Any]) -> tuple[Any, Any]:
        low, high = bounds
        middle = jnp.sqrt(low) * jnp.sqrt(high)  # faulty updates make the scale unknown
        is_short = jnp.nansum((along - middle) / jnp.hypot(along - middle, across)) > 0
        return jnp.where(is_short, middle, low), jnp.where(is_short, high, middle)

    least, most = jnp.array([1e-30, 1e30], along.dtype)
    step = jax.lax.fori_loop(0, 32, halve, (least, most))[0]
    return jnp.where(step > least, step, 0)


@register_aggregation("centered_clipping")
def centered_clipping(radius: Positive = 10.0, iterations: Iterations = 1) -> Aggregation:
    """Move the previous result towards the updates, each by at most a fixed distance: centred clipping.

    From the previous result v, at first 0, the rule repeats `v <- v + mean_i (u_i - v) min(1, tau / ||u_i - v||)`.

    Source: Karimireddy, He and Jaggi, "Learning from History for Byzantine Robust Optimization", ICML 2021, arXiv
    2012.10333.

    Args:
        radius: the distance to which updates are clipped, tau; about that between honest ones.
        iterations: number of iterations.
    """

    def combine(updates: Any, context: AggregationContext) -> Any:
        def improve(_: int, point: Any) -> Any:
            return point + _clipped_offsets(updates, point, radius).mean(axis=0)

        return jax.lax.fori_loop(0, iterations, improve, context.previous)

    return Aggregation(combine, needs_context=True)


def _offsets_and_norms(updates: Any, point: Any) -> tuple[Any, Any]:
    """Return the updates minus a point, and the norms `(n, 1)`; zeros and infinity where a norm is not finite."""
    offsets = updates - point
    norms = jnp.linalg.norm(offsets, axis=1, keepdims=True)
    return jnp.where(jnp.isfinite(norms), offsets, 0), jnp.where(jnp.isfinite(norms), norms, jnp.inf)


def _clipped_offsets(updates: Any, point: Any, radius: float) -> Any:
    offsets, norms = _offsets_and_norms(updates, point)
    return offsets * (radius / jnp.maximum(radius, norms))


@register_aggregation("norm_clipping")
def norm_clipping(norm: Positive, then: Aggregation | None = None) -> Aggregation:
    """Scale each update down to a largest norm before another rule; one that is not finite becomes zeros.

    Source: Sun, Kairouz, Suresh and McMahan, "Can You Really Backdoor Federated Learning?", arXiv 1911.07963.

    Args:
        norm: the largest Euclidean norm.
        then: the rule that combines the clipped updates; null for their mean.
    """
    return _with_preprocessing(then, lambda updates, _key: _clipped_offsets(updates, 0, norm))


@register_aggregation("nearest_neighbor_mixing")
def nearest_neighbor_mixing(then: Aggregation, faulty: NumFaulty = 1) -> Aggregation:
    """Replace each of n updates by the mean of its n - f nearest, itself among them, before another rule: NNM.

    Honest updates then differ less, which helps the rule where the workers' data differ. Mixing needs 2 f + 1 updates.

    Source: Allouah et al., "Fixing by Mixing", AISTATS 2023, arXiv 2302.01772.

    Args:
        then: the rule that combines the mixed updates.
        faulty: number of faulty workers tolerated, f.
    """

    def mix(updates: Any, _key: Key) -> Any:
        nearest = jnp.argsort(_squared_distances(updates), axis=1)[:, : max(1, len(updates) - faulty)]
        return jax.lax.map(lambda indices: updates[indices].mean(axis=0), nearest)

    return replace(_with_preprocessing(then, mix), least=max(then.least, 2 * faulty + 1))


@register_aggregation("bucketing")
def bucketing(then: Aggregation, size: Count = 2) -> Aggregation:
    """Average the updates in random buckets of s, drawn anew each time, before another rule.

    That rule gets ceil(n / s) means, which differ less than the updates; f faulty workers spoil up to f means.

    Source: Karimireddy, He and Jaggi, "Byzantine-Robust Learning on Heterogeneous Datasets via Bucketing", ICLR 2022,
    arXiv 2006.09365.

    Args:
        then: the rule that combines the means of the buckets.
        size: updates per bucket, s; the last one may have fewer.
    """

    def means(updates: Any, key: Key) -> Any:
        order = jax.random.permutation(key, len(updates))
        return jnp.stack([updates[order[first : first + size]].mean(axis=0) for first in range(0, len(order), size)])

    return replace(_with_preprocessing(then, means), least=(then.least - 1) * size + 1)


def _with_preprocessing(rule: Aggregation | None, prepare: Callable[[Any, Key], Any]) -> Aggregation:
    """Return the rule, or the mean, applied to the result of `prepare(updates, key)`."""
    then = rule or Aggregation(lambda updates: updates.mean(axis=0))

    def combine(updates: Any, context: AggregationContext) -> Any:
        prepare_key, rule_key = jax.random.split(context.key)
        return then.combine(
            prepare(updates, prepare_key), *([context._replace(key=rule_key)] if then.needs_context else [])
        )

    return Aggregation(combine, then.least, needs_context=True, inner=then)
