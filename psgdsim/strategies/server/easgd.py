"""Elastic averaging: workers train independently, coupled to a centre variable by an elastic force.

A worker pushes encoded parameters, and None when finished.
"""

from __future__ import annotations

import itertools
from typing import Any, Final, Literal

from psgdsim.base.lazy import jax
from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.parts.settings import Positive
from psgdsim.base.types import Params
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Kernel, Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Steps, Updates, every_local_steps
from psgdsim.strategies.common.local_step import begin_local_step
from psgdsim.strategies.common.ops import ADD_CHANGE, tree_difference
from psgdsim.strategies.common.parameters import Period
from psgdsim.strategies.common.positions import DataPositions
from psgdsim.strategies.common.workers import PUSH_TAG, WorkerRoster, single_server_strategy

EasgdSyncMode = Literal["async", "bsp"]

PULL_TAG: Final = "pull"
"""The tag of the reply: the centre's version and the worker's displacement, or None if the run is over."""

CENTRE_TAG: Final = "centre"
"""The tag of the centre's parameters, from which workers start in a resumed run."""

STOP_TAG: Final = "stop"
"""The tag of the message that ends the run."""


@register_strategy("easgd")
@also_called(
    "elastic_averaging elastic_sgd",
    {"alpha moving_rate rho": RejectedAlias("beta is the paper's alpha times world_size", "beta: 0.9")},
)
def easgd(period: Period = 10, beta: Positive = 0.9, sync: EasgdSyncMode = "async") -> Strategy:
    """Train locally, and periodically pull the workers and a central model towards each other: EASGD.

    Every tau steps a worker sends its parameters x_i to the server. The server moves the centre, `c <- c + d` with d =
    alpha (x_i - c), and replies with d. Meanwhile the worker computes its next gradient g at x_i; then `x_i <- x_i -
    eta g - d`. alpha = beta / N. Evaluation uses c. A worker continues until the server tells it to stop. A server step
    is N local steps by any workers.

    Bytes per step: 2 N m / tau; the codec applies to the way up.

    Source: Zhang, Choromanska and LeCun, NIPS 2015 (arXiv 1412.6651), algorithm 1 and, for `bsp`, section 3.

    Note:
        For EAMSGD use `optimizer: {kind: momentum, nesterov: true}`. The elastic force then acts on the parameters that
        Nesterov's momentum looks ahead to.

    Args:
        period: local steps between two exchanges, tau.
        beta: strength of the elastic force of all workers together, N alpha.
        sync: `async`, the server moves the centre for each x_i as it arrives; `bsp`, it waits for all workers and
            computes every d from the same centre.
    """

    def check(world_size: int, codec: Codec) -> None:
        # At learning rate 0, a worker's distance scales by 1 - alpha (async) or by 1 - alpha (N + 1) (bsp).
        limit = world_size if sync == "async" else 2 * world_size / (world_size + 1)
        if beta > limit:
            raise ValueError(
                f"beta: expected at most {limit:g} with {world_size} workers and sync {sync!r}; got {beta}"
            )
        if not codec.is_identity:
            raise ValueError("codec: easgd sends parameters, not gradients: expected codec 'identity'")

    async def worker(node: Node, task: Task) -> None:
        await _EasgdWorker(node, task, period).run()

    async def server(node: Node, task: Task) -> None:
        await _EasgdServer(node, task, period, beta / node.world_size, is_waiting=sync == "bsp").run()

    updates = Updates(is_weighted=False, sends_models=True, weighting="steps")
    # The forces cancel out, so the workers' updates are spread over their models and the centre.
    changes_model = None if sync == "bsp" else every_local_steps(period)
    steps = Steps(
        period=period, changes_model=changes_model, num_updates=lambda world_size: world_size / (world_size + 1)
    )
    return single_server_strategy(worker, server, check, steps=steps, updates=updates)


class _EasgdWorker:
    """The program of a worker."""

    def __init__(self, node: Node, task: Task, period: int) -> None:
        self._node, self._task, self._period = node, task, period
        [self._server] = node.servers
        self._is_over = False

    async def run(self) -> None:
        """Train until the server says that the run is over."""
        node, task = self._node, self._task
        listener = node.spawn(self._wait_for_stop())
        blocks = task.blocks(node.world_size)
        state = await node.compute(task.init, 0, None)
        lead = 0  # the batches by which this worker is ahead of the run's step
        if task.first_step > 1:  # starting from the initial parameters would pull the centre back to them
            centre, position = (await node.recv(self._server, tag=CENTRE_TAG)).payload
            state = state._replace(params=centre, step=task.first_step - 1)
            lead = position - (task.first_step - 1)
        self._encoder = await node.compute(task.init_codec, state.params)
        for step in itertools.count(task.first_step):
            work = [begin_local_step(node, task, state, blocks.ids(step + lead, node.rank), step + lead)]
            if step > task.first_step and (step - task.first_step) % self._period == 0:
                work.insert(0, self._push_and_pull(state.params, step - 1))  # first, so encoding precedes the gradient
            *answers, (loss, finish) = await node.gather(*work)
            if self._is_over or None in answers:
                break
            state = await finish()
            for version, force in answers:
                state = state._replace(params=await node.compute(PULL_BACK, state.params, force))
                node.record(version=version)
            node.record(loss=loss)
            node.end_step(step)
        await listener.wait()
        await node.send(self._server, None, tag=PUSH_TAG)

    async def _wait_for_stop(self) -> None:
        await self._node.recv(self._server, tag=STOP_TAG)
        self._is_over = True

    async def _push_and_pull(self, params: Params, step: int) -> Any:
        """Send the parameters; return the answer."""
        node, encode = self._node, self._task.uplink.whole.encode
        payload, self._encoder = await node.compute(encode, params, self._encoder, node.rank, step)
        await node.send(self._server, payload, tag=PUSH_TAG)
        return (await node.recv(self._server, tag=PULL_TAG)).payload


class _EasgdServer:
    """The program of the server.

    Args:
        period: local steps of a worker between two exchanges.
        alpha: the fraction of the distance by which a worker and the centre move towards each other.
        is_waiting: whether the server waits for all workers.
    """

    def __init__(self, node: Node, task: Task, period: int, alpha: float, *, is_waiting: bool) -> None:
        self._node, self._task, self._period, self._alpha = node, task, period, alpha
        self._pushes_per_update = node.world_size if is_waiting else 1
        self._workers, self._version = WorkerRoster(node, task), 0
        self._positions = DataPositions(node.world_size)

    async def run(self) -> None:
        """Update the centre until the run ends, then stop all workers."""
        node, task = self._node, self._task
        self._params = (await node.compute(task.init, 0, None)).params
        await self._workers.start(self._params)
        self._params, self._version = self._positions.take_from(await node.restore(self._saved))
        step = task.first_step - 1
        if step:
            starts = enumerate(self._positions.counts)
            await node.gather(*(node.send(worker, (self._params, count), tag=CENTRE_TAG) for worker, count in starts))
        local_steps, is_running = step * node.world_size, True
        while is_running:
            await self._move_centre([await node.recv(tag=PUSH_TAG) for _ in range(self._pushes_per_update)])
            local_steps += self._pushes_per_update * self._period
            while is_running and local_steps >= (step + 1) * node.world_size:
                step += 1
                node.record(version=self._version)
                is_running = await node.checkpoint(step, [self._params], self._saved)
        for worker in range(node.world_size):
            node.spawn(node.send(worker, None, tag=STOP_TAG))
        num_running = node.world_size
        while num_running:
            message = await node.recv(tag=PUSH_TAG)
            if message.payload is None:
                num_running -= 1
            else:
                await node.send(message.src, None, tag=PULL_TAG)

    @property
    def _saved(self) -> Any:
        return self._positions.beside((self._params, self._version))

    async def _move_centre(self, messages: list[Message]) -> None:
        """Compute all forces from the current centre, move the centre, and send each worker its displacement."""
        node, forces = self._node, []
        messages = sorted(messages, key=lambda message: message.src)
        for message in messages:
            self._positions.counts[message.src] += self._period
            params = await self._workers.decode(message.src, message.payload, self._params)
            forces.append(await node.compute(ELASTIC_FORCE, params, self._params, self._alpha))
        total = forces[0]
        if len(forces) > 1:
            total = await node.compute(self._task.weighted_sum, [1.0] * len(forces), forces)
        self._params = await node.compute(ADD_CHANGE, self._params, total)
        self._version += 1
        for message, force in zip(messages, forces, strict=True):
            node.spawn(node.send(message.src, (self._version, force), tag=PULL_TAG))


# --- kernels ------------------------------------------------------------------------------------------------------


def _elastic_force(params: Params, centre: Any, alpha: Any) -> Any:
    return jax.tree.map(lambda x, c: alpha * (x - c), params, centre)


ELASTIC_FORCE = Kernel("force", lazy_jit(_elastic_force))
PULL_BACK = Kernel("pull_back", lazy_jit(tree_difference))
