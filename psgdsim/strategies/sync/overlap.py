"""All-reduces that overlap with computation: of the previous step's gradient, or of the finished layers.

An in-flight sum does not wait for kernels, because the additions run in a separate thread.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.core.codec_kernels import UPLINK, CodecKernels
from psgdsim.core.node import Job, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.averaging import Reducer
from psgdsim.strategies.common.coders import MeanCoder, background_runner
from psgdsim.strategies.common.gradients import GradientSource
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.sync.means import MeanGradient


class BackgroundAverager(Stateful):
    """Averages a pytree over all workers in the background, one at a time.

    An in-flight sum cannot be checkpointed. The inputs are saved instead, and a resumed run restarts the sum.

    Args:
        coder: encodes and exchanges the updates, and decodes the result.
        name: the prefix of the message tags.
    """

    def __init__(self, node: Node, coder: MeanCoder, name: str) -> None:
        self._node = node
        self._coder = coder
        self._name = name
        self.job: Job | None = None
        self._in_flight: dict[str, Any] | None = None

    @property
    def is_in_flight(self) -> bool:
        """Whether an average has begun and not ended, possibly before the run was resumed."""
        return self._in_flight is not None

    @property
    def snapshot(self) -> Any:
        """The codec state. While a sum is in flight, the state from before it began, plus its input."""
        return self._in_flight or {"coder": self._coder.snapshot}

    @snapshot.setter
    def snapshot(self, snapshot: Any) -> None:
        self._coder.snapshot = snapshot["coder"]
        self._in_flight = snapshot if "own" in snapshot else None

    async def start(self, like: PyTree) -> None:
        """Initialize the codec state for pytrees shaped like `like`."""
        self._structure: Any = jax.tree.structure(like)
        await self._coder.start(like)

    async def begin(self, update: PyTree, step: int, after: Job | None = None) -> None:
        """Encode this rank's contribution and start the sum, which sends nothing until the job `after` has finished."""
        self._in_flight = {"coder": self._coder.snapshot, "own": jax.tree.leaves(update), "step": step}
        coded = await self._coder.encode(update, step)
        self.job = self._node.spawn(self._exchange(coded, f"{self._name} {step}", after))

    async def _exchange(self, coded: Any, tag: str, after: Job | None) -> Any:
        if after is not None:
            await after.wait()
        return await self._coder.exchange(coded, tag, background_runner(self._node))

    async def end(self) -> PyTree:
        """Wait for and return the in-flight average; None if no average is in flight."""
        if self._in_flight is None:
            return None
        if self.job is None:  # it began before the run was resumed
            await self.begin(self._structure.unflatten(self._in_flight["own"]), self._in_flight["step"])
        assert self.job is not None
        job = self.job
        self.job = None
        self._in_flight = None
        return await self._coder.decode(await job.wait())


class DoubleBufferedMean(MeanGradient):
    """Averages the previous step's gradient while this step's is computed."""

    saved_attributes = saved_as(channel="_channel")

    def __init__(self, node: Node, task: Task, coder: MeanCoder, contribution: GradientSource) -> None:
        super().__init__(node, task)
        self._contribution = contribution
        self._channel = BackgroundAverager(node, coder, "gradient")

    async def start(self, params: Params) -> None:
        """Initialize the codec state."""
        await self._channel.start(params)

    async def __call__(self, params: Params, step: int) -> tuple[Array, Params]:
        """Return this step's loss and the previous step's mean gradient, which is None in the first step."""
        loss, gradient = await self._contribution(params, step)
        mean = await self._channel.end()
        await self._channel.begin(gradient, step)
        return loss, mean

    async def apply(self, state: TrainState, gradient: Params | None) -> TrainState:
        """Return the state after the optimizer's step, if there is a gradient yet."""
        if gradient is None:
            return state
        return await super().apply(state, gradient)

    def staleness(self, step: int) -> int:
        """Return the staleness, in updates, of the gradient that a step applies.

        The first gradient is applied to the model at which it was computed.
        """
        return 1 if step > 2 else 0

    async def end(self) -> None:
        """Wait for the last sum, which is never applied."""
        await self._channel.end()


class BucketedMean(MeanGradient):
    """Averages the gradient in buckets of layers. Later layers are in flight while earlier layers are computed.

    Buckets are added up one after the other, in the order in which backpropagation fills them. Without stages, or in
    micro-batches, a gradient takes one call, and the buckets follow it. A model without values stands for a framework
    that overlaps even then, so its buckets are spread over the call's duration.
    """

    saved_attributes = saved_as(channels="_channels")

    def __init__(self, node: Node, task: Task, reducer: Reducer, bucket_size: float) -> None:
        super().__init__(node, task)
        self._blocks = task.blocks(node.world_size)
        backward = task.backward
        has_lost_stages = not (task.model.facts.has_values or task.model.stages)  # by freezing parameters
        self._is_staged = backward.has_stages and task.accumulation == 1 and not has_lost_stages
        if self._is_staged:
            order = [leaf for stage in reversed(backward.leaves) for leaf in stage]
        else:
            order = list(backward.leaf_work)
        self._buckets = assign_buckets(order, backward.leaf_nbytes, bucket_size)
        rows = task.rows(node.world_size)
        names = [f"bucket {i}" for i in range(len(self._buckets))]
        coders = [reducer.background_coder(node, task, _bucket_coding(task, name), rows) for name in names]
        self._channels = [BackgroundAverager(node, coder, name) for coder, name in zip(coders, names, strict=True)]

    async def start(self, params: Params) -> None:
        """Initialize a codec state for each bucket."""
        leaves = dict(enumerate(jax.tree.leaves(params)))
        for channel, bucket in zip(self._channels, self._buckets, strict=True):
            await channel.start(self._bucket_leaves(leaves, bucket))

    async def __call__(self, params: Params, step: int) -> tuple[Array, Params]:
        """Return this rank's loss and the mean gradient of all ranks."""
        compute = self._backward_by_stages if self._is_staged else self._backward_at_once
        loss = await compute(params, self._blocks.ids(step, self._node.rank), step)
        return loss, await self._wait_for_buckets()

    async def _backward_at_once(self, params: Params, ids: Array, step: int) -> Array:
        """Compute the whole gradient, start the sums, and return the loss."""
        node = self._node
        task = self._task
        is_spread = not task.model.facts.has_values
        kernel = task.early_gradients if is_spread else task.gradients
        [loss], [gradient] = await node.compute(kernel, [params], [ids], *task.draws(step))
        leaves = dict(enumerate(jax.tree.leaves(gradient)))
        for i, bucket in enumerate(self._buckets):
            if is_spread:
                await node.compute(task.backward.ready(tuple(bucket)), leaves[bucket[0]])
            await self._begin_bucket(i, leaves, step)
        return loss

    async def _backward_by_stages(self, params: Params, ids: Array, step: int) -> Array:
        """Compute the gradient stage by stage, start each sum when its bucket is full, and return the loss."""
        node = self._node
        backward = self._task.backward
        loss, inputs, cotangent = await node.compute(backward.forward, params, ids)
        gradients: dict[int, Array] = {}
        num_begun = 0
        for stage in reversed(range(len(backward.stages))):
            stage_params = backward.stages[stage].own(params)
            gradient, cotangent = await node.compute(backward.back[stage], stage_params, inputs.pop(), cotangent)
            gradients.update(zip(backward.leaves[stage], jax.tree.leaves(gradient), strict=True))
            num_begun += await self._begin_full_buckets(gradients, num_begun, step)
        return loss

    async def _begin_full_buckets(self, gradients: dict[int, Array], first: int, step: int) -> int:
        """Start the sums of all buckets that are now full, and return the number of sums started."""
        full = list(itertools.takewhile(lambda bucket: gradients.keys() >= set(bucket), self._buckets[first:]))
        for i in range(first, first + len(full)):
            await self._begin_bucket(i, gradients, step)
        return len(full)

    async def _begin_bucket(self, i: int, gradients: Mapping[int, Array], step: int) -> None:
        before = self._channels[i - 1].job if i else None
        await self._channels[i].begin(self._bucket_leaves(gradients, self._buckets[i]), step, before)

    def _bucket_leaves(self, leaves: Mapping[int, Array], bucket: Sequence[int]) -> dict[str, Array]:
        """Return the leaves of a bucket by name."""
        return {self._task.backward.leaf_names[i]: leaves[i] for i in bucket}

    async def _wait_for_buckets(self) -> Params:
        leaves: dict[str, Array] = {}
        for channel in self._channels:
            leaves |= await channel.end()
        return self._task.backward.whole([leaves[name] for name in self._task.backward.leaf_names])


def _bucket_coding(task: Task, bucket: str) -> CodecKernels:
    """Return a bucket's coding. Without values, buckets can share a random stream, which saves tracing."""
    return task.coding(task.codec, f"{UPLINK}, {bucket}") if task.model.facts.has_values else task.uplink


def assign_buckets(leaves: Sequence[int], nbytes: Sequence[int], bucket_size: float) -> list[list[int]]:
    """Assign leaves to buckets in the given order. A bucket is full once it holds `bucket_size` bytes.

    Example:
        >>> assign_buckets([2, 1, 0], [8, 4, 3], 6)
        [[2, 1], [0]]
    """
    buckets: list[list[int]] = [[]]
    for leaf in leaves:
        if sum(nbytes[i] for i in buckets[-1]) >= bucket_size:
            buckets.append([])
        buckets[-1].append(leaf)
    return buckets
