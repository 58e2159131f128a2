"""Decoupled DiLoCo: a server merges one fragment at a time from a quorum of workers, while all keep training."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import Annotated, Any, Final, Literal, NamedTuple

from pydantic import Field

from psgdsim.base.arrays.trees import array_nbytes
from psgdsim.base.errors import RecvTimeout
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.settings import Count, Decay, Positive
from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.base.units import Duration
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.codec_kernels import UPLINK
from psgdsim.core.node import Kernel, Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Steps, Updates
from psgdsim.strategies.common.async_protocol import (
    CALL,
    CHANGE,
    HELLO,
    MODEL,
    STEP,
    WELCOME,
    LocalTrainer,
    ServerConnection,
    StepCounts,
    next_message,
    post_message,
    stop_workers,
)
from psgdsim.strategies.common.ops import DIFFERENCE
from psgdsim.strategies.common.parameters import Period, check_within_world
from psgdsim.strategies.common.peer_loss import FailOrDrop, tolerated_errors
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.common.workers import WorkerRoster, single_server_strategy
from psgdsim.strategies.local.outer_optimizers import OuterOptimizer, choose_outer_optimizer, momentum_optimizer
from psgdsim.strategies.local.streaming_diloco import balance_bins


@register_strategy("decoupled_diloco")
def decoupled_diloco(
    period: Period = 24,
    fragments: Annotated[int, Field(ge=1, le=10_000)] = 3,
    quorum: Count = 1,
    *,
    grace: Duration | None = None,
    merge: Literal["radial", "mean"] = "radial",
    outer_learning_rate: Positive = 0.4,
    outer_momentum: Decay = 0.9,
    outer_optimizer: Optimizer | None = None,
    max_lead: Count | None = None,
    on_peer_loss: FailOrDrop = "drop",
) -> Strategy:
    """Merge fragments of the model from a quorum of workers, none of which waits for another: Decoupled DiLoCo.

    The model is split into P fragments as in `streaming_diloco`. Workers report each step to a server. Once K workers
    have taken H / P steps since the last request, the server requests the next fragment, and each worker sends that
    fragment's encoded change at the end of its step. The server waits for K replies and then for a grace period. The
    server weights each reply by samples times samples per step since the worker last received the fragment, takes the
    outer step of `diloco`, and sends the fragment to all workers, which overwrite their copies. With K = N, P = 1,
    `merge: mean`, `max_lead` H and equal batches this is `diloco`.

    Evaluation uses the server's model. A step of the run is N local steps. In `steps.csv`, the server's rows have the
    number of updates `merged` last and the number of late updates `dropped` so far.

    Bytes per step: 2 N m / H, with H the mean number of steps between two merges of a fragment, and N short reports.

    Source: Douillard et al., "Decoupled DiLoCo for Resilient Distributed Pre-training", arXiv 2604.21428,
    algorithms 1 and 2.

    Note:
        In the paper, the quorum counts reports, and fragments are fetched afterwards. Here the quorum counts fragments,
        so a slow link delays no other worker. In the paper, a merge may take two steps and overlap with the next; here
        merges are sequential. The paper merges embeddings by their mean; here `merge` applies to all arrays. A merge
        overwrites a worker's progress on the fragment in flight, so choose rounds much longer than a round trip.

    Args:
        period: local steps between two merges of a fragment, H; more if the network is too slow for that.
        fragments: P; H / P is rounded down to whole steps.
        quorum: number of workers that a merge needs, K; all remaining workers if fewer are left.
        grace: how long the server waits for further replies after K; null for half of the time remaining in H / P
            steps.
        merge: `radial`, average the norms and the directions of each array's changes separately, so that the result
            does not shrink with more workers; `mean`, their plain mean. With skewed data, `radial` follows the majority
            of the samples, not the minimum of their mean loss.
        outer_learning_rate: as in `diloco`.
        outer_momentum: as in `diloco`.
        outer_optimizer: as in `streaming_diloco`.
        max_lead: a worker blocks after this many steps without a fragment from the server; at least H / P, 4 H if null.
        on_peer_loss: `drop`, the others continue without a lost worker, and it may rejoin; `fail`, the loss ends the
            run.
    """
    if fragments > period:
        raise ValueError(f"fragments: expected at most one fragment per step of a period, {period}; got {fragments}")
    if max_lead is not None and max_lead < period // fragments:
        raise ValueError(f"max_lead: expected at least period / fragments, {period // fragments}; got {max_lead}")
    outer = choose_outer_optimizer(
        outer_optimizer, momentum_optimizer(outer_learning_rate, outer_momentum), default_rate=0.4
    )
    settings = _DecoupledSettings(period, fragments, quorum, grace, merge == "radial", outer, max_lead or 4 * period)
    tolerated = tolerated_errors(on_peer_loss)

    def check(world_size: int, codec: Codec) -> None:
        check_within_world("quorum", quorum, world_size)
        if codec.is_structured:
            raise ValueError("codec: expected one that does not look at single arrays, as a fragment has only some")

    async def worker(node: Node, task: Task) -> None:
        await _DecoupledWorker(node, task, settings).run()

    async def server(node: Node, task: Task) -> None:
        await _DecoupledServer(node, task, settings, WorkerRoster(node, task, tolerated)).run()

    def changes_model(task: Task, _world_size: int, step: int) -> bool:
        return step % (period // min(fragments, len(task.backward.leaf_nbytes))) == 0

    steps = Steps(period=period, changes_model=changes_model, has_own_optimizer=True)
    updates = Updates(is_encoded=False, fragments=fragments, weighting="mean")
    return single_server_strategy(worker, server, check, tolerated, steps=steps, updates=updates)


@dataclass(frozen=True)
class _DecoupledSettings:
    """The settings of the strategy."""

    period: int
    fragments: int
    quorum: int
    grace: float | None
    is_radial: bool
    outer: OuterOptimizer
    max_lead: int


class _FragmentedParams(Stateful):
    """A model's `params`, read and written by fragment.

    Attributes:
        num_fragments: the number of fragments, at most one per array.
        layouts: the layout of each fragment.
        codings: the codec's kernels for each fragment.
    """

    saved_attributes = saved_as(params="params")

    def __init__(self, task: Task, params: Params, num: int) -> None:
        self._leaf_indices = balance_bins([array_nbytes(leaf) for leaf in jax.tree.leaves(params)], num)
        self.params, self.num_fragments = params, len(self._leaf_indices)
        self.layouts = [task.model.layout.of_list(params, indices) for indices in self._leaf_indices]
        self.codings = [task.coding(task.codec, UPLINK, layout) for layout in self.layouts]

    def __getitem__(self, fragment: int) -> list[Any]:
        leaves = jax.tree.leaves(self.params)
        return [leaves[index] for index in self._leaf_indices[fragment]]

    def __setitem__(self, fragment: int, arrays: list[Any]) -> None:
        leaves, structure = jax.tree.flatten(self.params)
        for index, array in zip(self._leaf_indices[fragment], arrays, strict=True):
            leaves[index] = array
        self.params = jax.tree.unflatten(structure, leaves)

    async def codec_states(self, node: Node) -> list[Any]:
        """Return the codec's initial state for each fragment."""
        return [await node.compute(coding.init, self[fragment]) for fragment, coding in enumerate(self.codings)]


class _DecoupledWorker:
    """The program of a worker."""

    def __init__(self, node: Node, task: Task, settings: _DecoupledSettings) -> None:
        self._node = node
        self._task = task
        self._settings = settings
        self._connection = ServerConnection(node)
        self._pending_merge: int | None = None  # the number of the merge that waits for this worker

    async def run(self) -> None:
        """Train until the server ends the run."""
        node, task = self._node, self._task
        if (welcome := await self._connection.join()) is None:
            return
        _, params, step, self._progress = welcome
        self._local, self._shared = (_FragmentedParams(task, params, self._settings.fragments) for _ in range(2))
        self._encoders = await self._local.codec_states(node)
        self._ages = [0] * self._local.num_fragments  # steps since each fragment was received
        trainer = LocalTrainer(node, task, step)
        while await self._handle_messages():
            self._local.params, self._seconds = await trainer.train(
                self._local.params, 1, self._progress + min(self._ages)
            )
            self._ages = [age + 1 for age in self._ages]
            self._connection.post(STEP)

    async def _handle_messages(self) -> bool:
        """Handle the server messages received during a step; return whether the run continues."""
        while True:
            must_wait = min(self._ages) >= min(self._settings.max_lead, self._task.schedule.last_step)
            if must_wait:
                await self._send_fragment()
            try:
                message = await self._connection.receive(CALL, MODEL, timeout=None if must_wait else 0.0)
            except RecvTimeout:
                await self._send_fragment()
                return True
            if message is None:
                return False
            if message[0] == CALL:
                _, self._pending_merge = message
            else:
                _, fragment, arrays, self._progress = message
                self._local[fragment] = self._shared[fragment] = arrays
                self._ages[fragment], self._pending_merge = 0, None

    async def _send_fragment(self) -> None:
        """Send the requested fragment, once it has changed."""
        if self._pending_merge is None or not self._ages[fragment := self._pending_merge % self._local.num_fragments]:
            return
        node = self._node
        number, self._pending_merge = self._pending_merge, None
        change = await node.compute(DIFFERENCE, self._local[fragment], self._shared[fragment])
        encode = self._local.codings[fragment].encode, change, self._encoders[fragment], node.rank, number + 1
        payload, self._encoders[fragment] = await node.compute(*encode)
        self._connection.post(CHANGE, number, payload, self._ages[fragment], self._seconds)


class _FragmentUpdate(NamedTuple):
    """A worker's change to a fragment, the change's weight, and the duration of the worker's last step [s]."""

    change: PyTree
    weight: int
    seconds: float


class _DecoupledServer(Stateful):
    """The program of the server."""

    saved_attributes = saved_as(
        workers="_counts", model="_model", momenta="_momenta", number="_number", dropped="_dropped"
    )

    def __init__(self, node: Node, task: Task, settings: _DecoupledSettings, workers: WorkerRoster) -> None:
        self._node = node
        self._task = task
        self._settings = settings
        self._workers = workers
        self._counts = StepCounts(node, task, workers.ranks)
        self._number = self._dropped = 0
        self._steps: Counter[int] = Counter()  # by worker, since the last call
        self._awaited: set[int] = set()
        self._updates: dict[int, _FragmentUpdate] = {}
        self._decoders: dict[int, list[Any]] = {}

    async def run(self) -> None:
        """Merge fragments until the run ends."""
        node, task = self._node, self._task
        settings = self._settings
        workers = self._workers
        model = self._model = _FragmentedParams(
            task, (await node.compute(task.init, 0, None)).params, settings.fragments
        )
        self._momenta = [await settings.outer.start(node, model[fragment]) for fragment in range(model.num_fragments)]
        self._initial_decoders = await model.codec_states(node)
        self.snapshot = await node.restore(self.snapshot)
        gap = min(settings.period // model.num_fragments, settings.max_lead, task.schedule.last_step)
        while True:
            while sum(steps >= gap for steps in self._steps.values()) < min(settings.quorum, workers.num_present):
                await self._handle_next()
            await self._collect_updates(gap)
            fragment = self._number % model.num_fragments
            if self._updates:
                step = model[fragment], self._momenta[fragment], await self._merge_updates(), model.layouts[fragment]
                model[fragment], self._momenta[fragment] = await settings.outer.apply(node, *step)
            self._number += 1
            values = {"merged": len(self._updates), "dropped": self._dropped}
            if not await self._counts.end_steps(model.params, self.snapshot, **values):
                break
            for worker in sorted(workers.joined):
                post_message(node, worker, MODEL, fragment, model[fragment], self._counts.progress)
        await stop_workers(node, workers)

    async def _collect_updates(self, gap: float) -> None:
        """Request a fragment, then wait for the quorum and the grace period. The next is due after `gap` steps."""
        node = self._node
        grace = self._settings.grace
        begin = node.now
        self._awaited = set(self._workers.joined)
        self._updates = {}
        self._steps = Counter()
        for worker in sorted(self._awaited):
            post_message(node, worker, CALL, self._number)
        while self._awaited and len(self._updates) < self._settings.quorum:
            await self._handle_next()
        if grace is None:
            seconds = max((update.seconds for update in self._updates.values()), default=0.0)
            grace = (begin + gap * seconds - node.now) / 2
        deadline = node.now + grace
        while self._awaited and await self._handle_next(deadline):
            pass

    async def _handle_next(self, deadline: float | None = None) -> bool:
        """Handle the next message; return whether one arrived before the deadline."""
        counts = self._counts
        if (message := await next_message(self._node, self._workers, deadline)) is None:
            return False
        worker, (kind, *content) = message.src, message.payload
        if kind == STEP:
            counts.steps[worker] += 1
            self._steps[worker] += 1
        elif kind == CHANGE:
            await self._decode_update(worker, *content)
        else:  # the worker was lost or has restarted
            self._awaited.discard(worker)
            del self._steps[worker]
        if kind == HELLO:
            self._decoders[worker] = list(self._initial_decoders)
            post_message(self._node, worker, WELCOME, self._model.params, counts.steps[worker], counts.progress)
        return True

    async def _decode_update(self, worker: int, number: int, payload: Payload, steps: int, seconds: float) -> None:
        """Decode an update even if late, because the worker's codec state already counts the update as sent."""
        node = self._node
        fragment = number % self._model.num_fragments
        decoders = self._decoders[worker]
        decode = self._model.codings[fragment].decode, payload, decoders[fragment], self._model[fragment]
        change, decoders[fragment] = await node.compute(*decode)
        if number == self._number:
            blocks = self._task.blocks(node.world_size)
            weight = steps * blocks.rows[worker] * blocks.weights[worker]
            self._updates[worker] = _FragmentUpdate(change, weight, seconds)
            self._awaited.discard(worker)
        else:
            self._dropped += 1

    async def _merge_updates(self) -> Any:
        node, updates = self._node, [self._updates[worker] for worker in sorted(self._updates)]
        total = sum(update.weight for update in updates)
        shares, changes = [update.weight / total for update in updates], [update.change for update in updates]
        if not self._settings.is_radial:
            return await node.compute(self._task.weighted_sum, shares, changes)
        polar = [await node.compute(TO_POLAR, change) for change in changes]
        return await node.compute(FROM_POLAR, *await node.compute(self._task.weighted_sum, shares, polar))


def _to_polar(arrays: list[Any]) -> tuple[list[Any], list[Any]]:
    """Return the norm and the direction of each array. The direction of a zero array is zero."""
    lengths = [jnp.linalg.norm(array.ravel().astype(jnp.float32)) for array in arrays]
    pairs = zip(arrays, lengths, strict=True)
    return lengths, [(array / jnp.where(length > 0, length, 1)).astype(array.dtype) for array, length in pairs]


def _from_polar(lengths: list[Any], directions: list[Any]) -> list[Any]:
    return [(length * unit).astype(unit.dtype) for length, unit in zip(lengths, _to_polar(directions)[1], strict=True)]


TO_POLAR: Final = Kernel("polar", lazy_jit(_to_polar))
FROM_POLAR: Final = Kernel("from_polar", lazy_jit(_from_polar))
