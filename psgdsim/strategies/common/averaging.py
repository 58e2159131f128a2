"""Averaging across ranks, either by broadcasting every update or with an all-reduce collective.

The codec receives a rank's unscaled update, regardless of the number of ranks. The update is weighted by its sample
count after encoding.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, Protocol

from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, PyTree
from psgdsim.codecs.base import Codec
from psgdsim.core import collectives
from psgdsim.core.codec_kernels import CodecKernels
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Program, Strategy
from psgdsim.strategies.common.coders import MeanCoder, ReductionCoder, SummingCoder, coded_mean
from psgdsim.strategies.common.direct_coder import DirectCoder
from psgdsim.strategies.common.gathering import all_gather_coder
from psgdsim.strategies.common.hierarchical_coder import HierarchicalCoder
from psgdsim.strategies.common.parameters import check_within_world
from psgdsim.strategies.common.side_stream import SideStreamCoder
from psgdsim.strategies.common.state import Stateful, saved_as, snapshot_of

AllReduceAlgorithm = Literal[
    "auto",
    "broadcast",
    "ring",
    "direct",
    "recursive_doubling",
    "halving_doubling",
    "tree",
    "pipelined_tree",
    "hierarchical",
    "leaders",
]

SumCollective = Callable[..., Coroutine[Any, Any, Any]]
"""`(node, vector, tag=)` -> the sum over all ranks."""


class Averager(Protocol):
    """Computes the sample-weighted mean over all ranks. The result is bit-identical on every rank."""

    snapshot: Any

    async def __call__(self, own: PyTree, step: int) -> Any:
        """Return the mean, given this rank's contribution."""


SUM_COLLECTIVES: Final[dict[str, SumCollective]] = {
    "auto": collectives.ring_all_reduce,
    "ring": collectives.ring_all_reduce,
    "direct": collectives.direct_all_reduce,
    "recursive_doubling": collectives.recursive_doubling_all_reduce,
    "halving_doubling": collectives.halving_doubling_all_reduce,
    "tree": collectives.tree_all_reduce,
    "pipelined_tree": collectives.pipelined_tree_all_reduce,
    "hierarchical": collectives.hierarchical_all_reduce,
    "leaders": collectives.leader_all_reduce,
}
"""The collective for each algorithm that sums payloads in transit."""

MAX_BROADCAST_WORKERS: Final = 2
"""With N workers, `broadcast` sends N / 2 times the bytes of `direct`, and a quantiser is for links that bind."""

_GROUPED_ALGORITHMS: Final = ("hierarchical", "leaders")

_RECODING_ALGORITHMS: Final = ("direct", "hierarchical")
"""The algorithms that decode payloads which cannot be summed, and encode their mean again."""


@dataclass(frozen=True)
class Reducer:
    """Settings for averaging a pytree over all workers, encoded with the task's codec.

    Args:
        algorithm: as in the strategy `all_reduce`.
        group_size: ranks per group, for the algorithms that have groups.
        segments: segments per half for `pipelined_tree`; None for the default.
        chunk: the amount that `ring` forwards at once [byte]; None for whole parts.
    """

    algorithm: AllReduceAlgorithm
    group_size: int | None = None
    segments: int | None = None
    chunk: float | None = None

    def with_chunks(self, channels: int | None, chunk: float | None, *, is_sharded: bool = False) -> Reducer:
        """Return a copy with the keys `channels` and `chunk`; if sharded, any algorithm accepts both keys.

        Raises:
            ValueError: a key would be ignored.
        """
        if chunk is None and channels is not None:
            raise ValueError(f"channels: expected chunk beside it, such as 1 MiB; got {channels} alone")
        if chunk is not None and not is_sharded and self.algorithm not in ("auto", "ring"):
            raise ValueError(f"chunk: expected algorithm 'ring'; got {self.algorithm!r}")
        if chunk is None:
            return self
        return replace(self, algorithm=self.algorithm if is_sharded else "ring", chunk=chunk * (channels or 1))

    def resolve_auto(self, world_size: int, codec: Codec) -> Reducer:
        """Return the settings with `auto` resolved: to the algorithm that sends least of those that suit the codec."""
        if self.algorithm != "auto":
            return self
        is_summed = can_sum_payloads(codec, world_size)
        return replace(self, algorithm="ring" if is_summed else gathering_algorithm(codec, world_size))

    def make_strategy(self, worker: Program, **declared: Any) -> Strategy:
        """Return a strategy that averages with these settings. `declared` holds further `Strategy` arguments."""

        def choose(world_size: int, codec: Codec) -> dict[str, Any]:
            return {"algorithm": self.resolve_auto(world_size, codec).algorithm}

        declared = {"check": self.check, "choose": choose, **declared}
        base = Strategy(worker, **declared)
        updates = replace(base.updates, is_summed=self.algorithm != "broadcast")
        needs = replace(base.needs, plain_ring=base.needs.plain_ring or self.chunk is not None)
        return replace(base, updates=updates, needs=needs, steps=replace(base.steps, depends_on_time=False))

    def check(self, world_size: int, codec: Codec) -> None:
        """Validate the settings for this world size and codec.

        Raises:
            ValueError: the codec's payloads cannot be added, or a setting is missing, does not fit, or would be
                ignored.
        """
        if self.algorithm == "auto":
            self.resolve_auto(world_size, codec).check(world_size, codec)
            return
        if self.chunk is not None and self.algorithm == "ring" and not can_sum_payloads(codec, world_size):
            raise ValueError(
                "chunk: expected a codec whose payloads a ring can add, such as identity, cast or power_sgd; for this "
                "one, leave chunk out and use algorithm 'direct' or 'broadcast'"
            )
        must_add = self.algorithm not in ("broadcast", *_RECODING_ALGORITHMS) and not codec.is_summable
        if must_add and codec.reduction is None:
            raise ValueError(
                f"algorithm: {self.algorithm!r} adds payloads without decoding them, which this codec does not allow: "
                "write `algorithm: auto` or `direct` instead, or choose a codec whose payloads can be added, such as "
                "cast, random_k or power_sgd"
            )
        if must_add and codec.reduction is not None:
            max_ranks = codec.reduction.max_ranks
            if max_ranks is not None and world_size > max_ranks:
                raise ValueError(
                    f"algorithm: {self.algorithm!r} adds payloads of this codec for at most {max_ranks} ranks: "
                    f"expected 'broadcast', 'direct' or 'hierarchical' with world_size {world_size}"
                )
        _check_settings(self.algorithm, world_size, self.group_size, self.segments)

    async def start(
        self, node: Node, task: Task, like: PyTree, *, name: str = "gradient", rows: Sequence[int] | None = None
    ) -> Averager:
        """Create an averager with its own codec state.

        Args:
            node: this rank.
            task: the task, which provides the codec.
            like: a pytree with the shapes of the values to average.
            name: the prefix of the message tags.
            rows: the weight of each worker; None for `SampleOrder.weights`. Only `broadcast` skips the
                message of a worker without samples.
        """
        rows = task.blocks(node.world_size).weights if rows is None else rows
        if self.resolve_auto(node.world_size, task.codec).algorithm == "broadcast":
            coder = all_gather_coder(node, task, task.uplink, rows, [rank for rank, num in enumerate(rows) if num])
            has_key = False
        else:
            coder = self._make_coder(node, task, task.uplink, rows)
            has_key = not isinstance(coder, ReductionCoder)
        await coder.start(like)
        return (_BlockingAverager if has_key else _KeylessAverager)(node, name, coder)

    def background_coder(self, node: Node, task: Task, coding: CodecKernels, rows: Sequence[int]) -> MeanCoder:
        """Return the coder of one pytree that is exchanged beside a gradient, given each worker's sample count."""
        if task.codec.is_summable:  # its exchange only adds, which never waits
            return self._make_coder(node, task, coding, rows)
        return SideStreamCoder(node, lambda stream: self._make_coder(stream, task, coding, rows))

    def _make_coder(self, node: Node, task: Task, coding: CodecKernels, rows: Sequence[int]) -> MeanCoder:
        algorithm = self.resolve_auto(node.world_size, task.codec).algorithm
        if algorithm == "broadcast":
            return all_gather_coder(node, task, coding, rows, range(node.world_size))
        if algorithm in _RECODING_ALGORITHMS and not can_sum_payloads(task.codec, node.world_size):
            size = self.group_size or 1
            if size > 1 and node.world_size % size == 0:  # after a loss, the workers may not fit the groups
                return HierarchicalCoder(node, task, coding, rows, size)
            return DirectCoder(node, task, coding, rows)
        if task.codec.is_summable or task.codec.reduction is None:
            return SummingCoder(node, task, coding, rows, self.sum_collective)
        return ReductionCoder(node, task, coding, rows, self.sum_collective)

    async def start_sum(self, node: Node, task: Task, like: PyTree, rows: Sequence[int]) -> Averager | None:
        """Like `start`, but the result is the unweighted sum; None if the mean cannot safely be taken from that.

        That needs equal sample counts, no compression, and float32: a sum in half precision could overflow.
        """
        is_plain = task.codec.is_identity and all(leaf.dtype == np.float32 for leaf in jax.tree.leaves(like))
        if not is_plain or self.algorithm == "broadcast" or len(set(rows)) > 1:
            return None
        coder = SummingCoder(node, task, task.uplink, rows, self.sum_collective, is_weighted=False)
        await coder.start(like)
        return _BlockingAverager(node, "gradient", coder)

    @property
    def sum_collective(self) -> SumCollective:
        """The collective that sums vectors. Not defined for `broadcast`."""
        if self.chunk is not None and self.algorithm in ("auto", "ring"):
            return collectives.RingInChunks(self.chunk)
        settings = {"group_size": self.group_size, "segments": self.segments}
        options = {key: value for key, value in settings.items() if value is not None}
        if self.algorithm in _GROUPED_ALGORITHMS:
            return functools.partial(_sum_in_groups, self.algorithm, group_size=options["group_size"])
        collective = SUM_COLLECTIVES[self.algorithm]
        return functools.partial(collective, **options) if options else collective


def can_sum_payloads(codec: Codec, world_size: int) -> bool:
    """Return whether a collective can sum a codec's payloads over this many ranks, in one round or several."""
    reduction = codec.reduction
    return codec.is_summable or (reduction is not None and world_size <= (reduction.max_ranks or world_size))


def gathering_algorithm(codec: Codec, world_size: int) -> AllReduceAlgorithm:
    """Return the quicker algorithm for payloads that are not summed in transit."""
    # Encoding a mean again would make another method of a codec that drops values, such as top-k.
    return "direct" if codec.facts.is_quantizer and world_size > MAX_BROADCAST_WORKERS else "broadcast"


def check_accepts_pieces(key: str, codec: Codec) -> None:
    """Raise `ValueError` if a codec needs the whole update; a `Reduction` treats each array separately."""
    if codec.is_structured and codec.reduction is None:
        raise ValueError(
            f"{key}: expected a codec that does not look at single arrays of the model, as layers does, because a "
            "bucket or fragment has only some of them"
        )


async def _sum_in_groups(algorithm: str, node: Node, vector: Array, *, tag: str, group_size: int) -> Any:
    """Sum in groups; around a ring if the workers that are left after a loss do not fit the groups."""
    if group_size > node.world_size or (algorithm == "hierarchical" and node.world_size % group_size):
        return await collectives.ring_all_reduce(node, vector, tag=tag)
    return await SUM_COLLECTIVES[algorithm](node, vector, tag=tag, group_size=group_size)


def _check_settings(algorithm: str, world_size: int, group_size: int | None, segments: int | None) -> None:
    """Raise `ValueError` if a setting is missing, does not fit, or would be ignored."""
    if algorithm in _GROUPED_ALGORITHMS and group_size is None:
        raise ValueError(f"group_size: required with algorithm {algorithm!r}: how many ranks are in a group")
    if algorithm not in _GROUPED_ALGORITHMS and group_size is not None:
        raise ValueError(
            f"group_size: only algorithms {' and '.join(_GROUPED_ALGORITHMS)} have groups; got algorithm {algorithm!r}"
        )
    check_within_world("group_size", group_size, world_size)
    if algorithm == "hierarchical" and group_size is not None and world_size % group_size:
        divisors = [size for size in range(1, world_size + 1) if world_size % size == 0]
        below, above = max(d for d in divisors if d < group_size), min(d for d in divisors if d > group_size)
        raise ValueError(
            f"group_size: expected a divisor of world_size ({world_size}), such as {below} or {above}; got {group_size}"
        )
    if algorithm != "pipelined_tree" and segments is not None:
        raise ValueError(f"segments: only algorithm 'pipelined_tree' has segments; got algorithm {algorithm!r}")


class _BlockingAverager(Stateful):
    """Averages with a coder, and waits for the result."""

    saved_attributes = saved_as(coder="_coder")

    def __init__(self, node: Node, name: str, coder: MeanCoder) -> None:
        self._node, self._name, self._coder = node, name, coder

    async def __call__(self, own: PyTree, step: int) -> Any:
        return await coded_mean(self._coder, own, step, f"{self._name} {step}", self._node.collective)


class _KeylessAverager(_BlockingAverager):
    """A blocking averager whose coder's state has no separate key in a checkpoint."""

    snapshot = snapshot_of("_coder")
