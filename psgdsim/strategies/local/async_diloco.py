"""Asynchronous DiLoCo: a server applies each pseudo-gradient on arrival, and the momentum only periodically."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.settings import Count, Decay, Positive
from psgdsim.base.types import Params, PyTree
from psgdsim.base.units import Duration
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Needs, Steps, Updates, every_local_steps
from psgdsim.strategies.common.async_protocol import (
    CHANGE,
    HELLO,
    MODEL,
    WELCOME,
    LocalTrainer,
    ServerConnection,
    StepCounts,
    next_message,
    post_message,
    stop_workers,
)
from psgdsim.strategies.common.ops import DIFFERENCE, ZEROS
from psgdsim.strategies.common.parameters import Period
from psgdsim.strategies.common.peer_loss import FailOrDrop, tolerated_errors
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.common.workers import WorkerRoster, single_server_strategy


@register_strategy("async_diloco")
def async_diloco(
    period: Period = 50,
    *,
    dynamic_period: bool = True,
    grace: Duration | None = None,
    outer_learning_rate: Positive = 0.7,
    outer_momentum: Decay = 0.9,
    momentum_delay: Count | None = None,
    momentum_share: Annotated[float, Field(ge=0, le=1)] = 0.0,
    on_peer_loss: FailOrDrop = "fail",
) -> Strategy:
    """Train locally, and let a server apply each pseudo-gradient as it arrives: asynchronous DiLoCo.

    A worker takes H steps from the server's theta and sends the encoded pseudo-gradient g, theta minus its own
    parameters. The server uses delayed Nesterov momentum: `theta <- theta - lr (c mu b + g / n)`. On every n-th update
    the server first sets `b <- mu b +` the mean of the last n pseudo-gradients, and uses 1 - c (n-1) in place of c. If
    all workers arrive within `grace`, c = 0 and the periods are equal, this is `diloco`.

    A step of the run is N local steps that the server has received. The last update may go beyond the last step, and
    `samples` also counts the rounds that are under way then. A worker's `staleness` refers to the worker's last update.

    Bytes per step: 2 N m / H, with H the mean period.

    Source: Liu et al., "Asynchronous Local-SGD Training for Language Modeling", arXiv 2401.09135, algorithms 2 and 3,
    equation 6.

    Note:
        In the paper, speeds are known and workers rotate through the data shards. Here speeds are measured in each
        round, and a worker keeps its shard.

    Args:
        period: local steps per round of the fastest worker, H.
        dynamic_period: whether each worker scales H by its speed relative to the fastest, rounded down, so that all
            rounds take about equally long. Real machines always differ slightly, so all but one take at most H - 1
            steps.
        grace: how long the server waits for more updates after the first, before it sends all their workers the same
            model; null to reply immediately.
        outer_learning_rate: lr.
        outer_momentum: mu.
        momentum_delay: changes per update of the momentum, n; world_size if null. 1 is Nesterov's momentum.
        momentum_share: c, at most 1 / n.
        on_peer_loss: `fail`, losing a worker ends the run; `drop`, the others continue, and it may rejoin.
    """
    tolerated = tolerated_errors(on_peer_loss)

    def check(world_size: int, _codec: Codec) -> None:
        if momentum_share > 1 / (delay := momentum_delay or world_size):
            raise ValueError(f"momentum_share: expected at most 1 / momentum_delay, 1/{delay}; got {momentum_share}")

    async def server(node: Node, task: Task) -> None:
        model = DelayedNesterov(outer_learning_rate, outer_momentum, momentum_delay or node.world_size, momentum_share)
        workers = WorkerRoster(node, task, tolerated)
        lengths = RoundLengths(int(min(period, task.schedule.last_step)), is_dynamic=dynamic_period)
        await AsyncDilocoServer(node, task, workers, model, lengths, grace).run()

    return single_server_strategy(
        _run_worker,
        server,
        check,
        tolerated,
        steps=Steps(period=period, changes_model=every_local_steps(period), between_steps=None, has_own_optimizer=True),
        updates=Updates(is_encoded=False, weighting="steps"),
        needs=Needs(idle_keys={"momentum_share": "with a momentum_delay of 1"} if momentum_delay == 1 else {}),
    )


async def _run_worker(node: Node, task: Task) -> None:
    connection = ServerConnection(node)
    if (answer := await connection.join()) is None:
        return
    _, params, step, *_ = answer
    trainer, encoder = LocalTrainer(node, task, step), await node.compute(task.init_codec, params)
    while answer is not None:
        _, params, _, steps, progress, staleness = answer
        after, seconds = await trainer.train(params, steps, progress, staleness)
        change = await node.compute(DIFFERENCE, after, params)
        payload, encoder = await node.compute(task.encode, change, encoder, node.rank, trainer.step)
        await connection.post(CHANGE, payload, steps, seconds).wait()
        answer = await connection.receive(MODEL)


@dataclass
class RoundLengths:
    """The number of local steps that each worker takes per round.

    Args:
        period: the steps of the fastest worker.
        is_dynamic: whether slower workers take fewer steps.
        rounding: rounds a worker's share of the period to whole steps.
        step_seconds: each worker's time per step in its last round.
    """

    period: int
    is_dynamic: bool
    rounding: Callable[[float], int] = math.floor
    step_seconds: dict[int, float] = field(default_factory=dict)

    def steps(self, worker: int) -> int:
        """Return the steps of a worker's next round."""
        if not self.is_dynamic or not self.step_seconds.get(worker):
            return self.period
        share = self.period * min(self.step_seconds.values()) / self.step_seconds[worker]
        return max(1, self.rounding(round(share, 4)))  # ignore rounding noise in the clock


@dataclass
class DelayedNesterov(Stateful):
    """A model and the outer optimizer of `async_diloco`, with the settings lr, mu, n and c.

    Attributes:
        params: the model.
        version: the number of updates applied.
    """

    saved_attributes = saved_as(params="params", version="version", buffers="_buffers")

    learning_rate: float
    momentum: float
    delay: int
    share: float = 0.0

    async def start(self, node: Node, params: Params) -> None:
        """Start from the given parameters."""
        zeros = await node.compute(ZEROS, params)
        self.params = params
        self.version = 0
        self._buffers = zeros, zeros

    async def apply(self, node: Node, change: PyTree) -> None:
        """Apply a worker's update."""
        self.version += 1
        is_due = self.version % self.delay == 0
        share = 1 - self.share * (self.delay - 1) if is_due else self.share
        settings = self.learning_rate, self.momentum, 1 / self.delay, share, is_due
        self.params, self._buffers = await node.compute(DELAYED_NESTEROV, self.params, self._buffers, change, *settings)


class AsyncDilocoServer(Stateful):
    """The program of the server, whose replies wait up to `grace` seconds for more updates."""

    saved_attributes = saved_as(workers="_counts", model="_model")

    def __init__(
        self,
        node: Node,
        task: Task,
        workers: WorkerRoster,
        model: DelayedNesterov,
        lengths: RoundLengths,
        grace: float | None,
    ) -> None:
        self._node, self._task = node, task
        self._workers = workers
        self._model = model
        self._round_lengths = lengths
        self._grace = grace
        self._counts = StepCounts(node, task, workers.ranks)
        self._versions: dict[int, int] = {}  # the model version last sent to each member

    async def run(self) -> None:
        """Apply updates until the run ends."""
        node, model = self._node, self._model
        await model.start(node, (await node.compute(self._task.init, 0, None)).params)
        await self._workers.start(model.params)
        await self._restore()
        waiting: dict[int, int] = {}
        while await self._counts.end_steps(model.params, self._checkpoint_state(), version=model.version):
            for member, staleness in waiting.items():
                self._send_model(member, MODEL, staleness)
            waiting = await self._collect_updates()
        await stop_workers(node, self._workers)

    async def _restore(self) -> None:
        self.snapshot = await self._node.restore(self.snapshot)

    def _checkpoint_state(self) -> Any:
        return self.snapshot

    def _position(self, member: int) -> Any:
        """Return where a member continues in its data."""
        return self._counts.steps[member]

    async def _collect_updates(self) -> dict[int, int]:
        """Apply the next update and any within the grace period; return each sender's staleness."""
        waiting: dict[int, int] = {}
        deadline = None
        while not waiting or (self._grace is not None and set(self._workers.present) - waiting.keys()):
            if (message := await next_message(self._node, self._workers, deadline)) is None:
                break
            member, (kind, *content) = message.src, message.payload
            if kind == CHANGE:
                waiting[member] = self._model.version - self._versions[member]
                deadline = self._node.now + (self._grace or 0.0) if deadline is None else deadline
                await self._apply_update(member, *content)
            else:  # the member was lost or has restarted
                waiting.pop(member, None)
                self._round_lengths.step_seconds.pop(member, None)
            if kind == HELLO:
                self._send_model(member, WELCOME, 0)
        return waiting

    async def _apply_update(self, member: int, *content: Any) -> None:
        payload, steps, seconds = content
        change = await self._workers.decode(member, payload, self._model.params)
        await self._model.apply(self._node, change)
        self._counts.steps[member] += steps
        self._round_lengths.step_seconds[member] = seconds

    def _send_model(self, member: int, kind: int, staleness: int) -> None:
        counts, steps = self._counts, self._round_lengths.steps(member)
        self._versions[member] = self._model.version
        post_message(
            self._node, member, kind, self._model.params, self._position(member), steps, counts.progress, staleness
        )


def _delayed_nesterov(
    params: Params, buffers: Any, change: PyTree, rate: Any, mu: Any, weight: Any, share: Any, is_due: Any
) -> Any:
    momentum, mean = buffers
    mean = jax.tree.map(lambda total, c: total + weight * c, mean, change)
    momentum = jax.tree.map(lambda b, total: jnp.where(is_due, mu * b + total, b), momentum, mean)
    params = jax.tree.map(lambda x, b, c: x + rate * (share * mu * b + weight * c), params, momentum, change)
    return params, (momentum, jax.tree.map(lambda total: jnp.where(is_due, 0, total), mean))


DELAYED_NESTEROV: Final = Kernel("delayed_nesterov", lazy_jit(_delayed_nesterov), is_concurrent=True)
"""Concurrent, so that a regional server in `halos` does not wait for the worker on the same rank."""
