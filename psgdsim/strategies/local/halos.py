"""HALoS: asynchronous local SGD within each region, and again between the regions."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.parts.settings import Count, Decay, Positive, Share
from psgdsim.base.types import Params, PyTree
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Job, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy, with_micro_batches
from psgdsim.strategies.capabilities import Steps, Updates, every_local_steps
from psgdsim.strategies.common.async_protocol import CHANGE, MODEL, PULL_TAG, LocalTrainer, SerialJobs, ServerConnection
from psgdsim.strategies.common.ops import DIFFERENCE
from psgdsim.strategies.common.parameters import Period, check_within_world
from psgdsim.strategies.common.positions import DataPositions
from psgdsim.strategies.common.workers import PUSH_TAG, WorkerRoster, single_server_strategy
from psgdsim.strategies.local.async_diloco import AsyncDilocoServer, DelayedNesterov, RoundLengths
from psgdsim.strategies.local.streaming_diloco import MIX

CONCURRENT_MIX: Final = replace(MIX, is_concurrent=True)
CONCURRENT_DIFFERENCE: Final = replace(DIFFERENCE, is_concurrent=True)
"""A regional server's kernels do not wait for the worker on the same rank."""


@register_strategy("halos")
def halos(
    period: Period = 8,
    region_size: Count = 4,
    accumulation: Count = 32,
    *,
    merge_weight: Share = 0.25,
    local_learning_rate: Positive = 0.2,
    local_momentum: Decay = 0.9,
    local_momentum_delay: Count = 16,
    global_learning_rate: Positive = 0.15,
    global_momentum: Decay = 0.5,
    global_momentum_delay: Count = 2,
    dynamic_period: bool = True,
    max_lead: Annotated[int, Field(ge=0)] = 256,
    micro_batches: Count = 1,
) -> Strategy:
    """Train asynchronously around a server in each region, and join the regions by a global server: HALoS.

    Within a region this is `async_diloco`. After K updates, the regional server sends its encoded model change to the
    global server and continues. The global server applies the change, also with delayed Nesterov momentum, and replies
    with its model Theta. The region merges the reply, `theta <- (1 - alpha) theta + alpha Theta`, and measures its next
    change from there. Evaluation uses Theta. A step of the run is N local steps reported to the global server.

    Bytes per step: at most 2 N m / (H K) between regions; 2 m / H for each worker but the first of its region.

    Source: "HALoS: Hierarchical Asynchronous Local SGD over Slow Networks for Geo-Distributed Large Language Model
    Training", ICML 2025, arXiv 2506.04531, as in the authors' code, whose example has these defaults.

    Note:
        A region's server runs on the rank of the region's first worker, and so lies in the region whatever the
        topology. Periods follow the fastest worker of the region, not of all. A region that has made the last step of
        the run reports at once.

    Args:
        period: local steps per round of a region's fastest worker, H.
        region_size: neighbouring ranks per region; the last region may have fewer.
        accumulation: worker updates per regional update, K.
        merge_weight: alpha.
        local_learning_rate: the factor of each change at a region's server, lr / n of `async_diloco`.
        local_momentum: mu of a region's server.
        local_momentum_delay: n of a region's server.
        global_learning_rate: the factor of each change at the global server.
        global_momentum: mu of the global server.
        global_momentum_delay: n of the global server.
        dynamic_period: as in `async_diloco`, but rounded up.
        max_lead: a region blocks on the global server's reply after this many further updates.
        micro_batches: micro-batches per batch, which other strategies call `accumulation`.
    """
    settings = _RegionSettings(accumulation, merge_weight, max_lead, dynamic_period)
    local = local_learning_rate * local_momentum_delay, local_momentum, local_momentum_delay
    central = global_learning_rate * global_momentum_delay, global_momentum, global_momentum_delay

    def check(world_size: int, _codec: Codec) -> None:
        check_within_world("region_size", region_size, world_size)

    async def worker(node: Node, task: Task) -> None:
        first = node.rank - node.rank % region_size
        if node.rank == first:
            ranks = range(first, min(first + region_size, node.world_size))
            await _RegionServer(node, task, ranks, settings, DelayedNesterov(*local)).run()
            return
        trainer = LocalTrainer(node, task, 0)
        while (request := (await node.recv(first, tag=PULL_TAG)).payload) is not None:
            await node.send(first, await _train_round(node, trainer, *request), tag=PUSH_TAG)

    async def server(node: Node, task: Task) -> None:
        regions = WorkerRoster(node, task, ranks=range(0, node.world_size, region_size))
        lengths = RoundLengths(int(min(period, task.schedule.last_step)), is_dynamic=False)
        await _GlobalServer(node, task, regions, DelayedNesterov(*central), lengths).run()

    strategy = single_server_strategy(
        worker,
        server,
        check,
        steps=Steps(
            period=period,
            changes_model=every_local_steps(period * accumulation),
            between_steps=None,
            has_own_optimizer=True,
        ),
        updates=Updates(is_encoded=False, weighting="steps"),
    )
    return with_micro_batches(strategy, micro_batches, "micro_batches")


async def _train_round(
    node: Node, trainer: LocalTrainer, params: Params, position: int, *request: int
) -> tuple[Any, float]:
    """Return the change that a worker's local steps make, and the time per step [s]."""
    trainer.step = position
    after, seconds = await trainer.train(params, *request)
    return await node.compute(DIFFERENCE, after, params), seconds


class _GlobalServer(AsyncDilocoServer):
    """The server whose members are the regions; it also keeps their workers' positions in the data."""

    def __init__(
        self, node: Node, task: Task, regions: WorkerRoster, model: DelayedNesterov, lengths: RoundLengths
    ) -> None:
        super().__init__(node, task, regions, model, lengths, None)
        self._positions = DataPositions(node.world_size)

    async def _restore(self) -> None:
        self.snapshot = self._positions.take_from(await self._node.restore(self._checkpoint_state()))

    def _checkpoint_state(self) -> Any:
        return self._positions.beside(self.snapshot)

    def _position(self, member: int) -> list[int]:
        return self._positions.counts[member : member + self._workers.ranks.step]

    async def _apply_update(self, member: int, *content: Any) -> None:
        payload, steps, positions = content
        await super()._apply_update(member, payload, steps, 0.0)
        self._positions.counts[member : member + len(positions)] = positions


@dataclass(frozen=True)
class _RegionSettings:
    """The settings of a region."""

    accumulation: int
    merge_weight: float
    max_lead: int
    is_dynamic: bool


class _RegionServer:
    """The program of a region's first rank, which is both the regional server and a worker."""

    def __init__(self, node: Node, task: Task, ranks: range, settings: _RegionSettings, model: DelayedNesterov) -> None:
        self._node, self._task = node, task
        self._ranks = ranks
        self._settings = settings
        self._model = model
        self._connection, self._trainer = ServerConnection(node), LocalTrainer(node, task, 0)
        self._positions: dict[int, int] = {}  # the batches of each worker that the regional model includes
        self._num_updates = 0  # since the last merge
        self._progress = 0  # the run's step count in the global server's last reply
        self._steps = 0  # local steps not counted in that reply
        self._updates = SerialJobs(node)
        self._exchange: Job | None = None

    async def run(self) -> None:
        """Serve the workers until the global server ends the run."""
        node, welcome = self._node, await self._connection.join()
        self._is_over = welcome is None
        if welcome is not None:
            _, self._merged_params, positions, period, self._progress, _ = welcome
            self._positions = dict(zip(self._ranks, positions, strict=True))
            self._round_lengths = RoundLengths(period, self._settings.is_dynamic, math.ceil)
            self._encoder = await node.compute(self._task.init_codec, self._merged_params)
            await self._model.start(node, self._merged_params)
        await node.gather(*(self._serve_worker(rank) for rank in self._ranks))

    async def _serve_worker(self, rank: int) -> None:
        """Assign rounds to one worker until the run ends."""
        node, model = self._node, self._model
        settings = self._settings
        staleness = 0
        while not self._is_over:
            steps, version = self._round_lengths.steps(rank), model.version
            request = model.params, self._positions[rank], steps, self._estimated_step, staleness
            change, self._round_lengths.step_seconds[rank] = await self._request_round(rank, request)
            staleness = model.version - version
            await self._updates.run(self._apply_update, rank, change, steps)
            if self._exchange is not None and self._has_applied(settings.accumulation + settings.max_lead):
                await self._exchange.wait()
        if rank != node.rank:
            await node.send(rank, None, tag=PULL_TAG)

    async def _request_round(self, rank: int, request: tuple[Any, ...]) -> Any:
        if rank == self._node.rank:
            return await _train_round(self._node, self._trainer, *request)
        await self._node.send(rank, request, tag=PULL_TAG)
        return (await self._node.recv(rank, tag=PUSH_TAG)).payload

    @property
    def _estimated_step(self) -> int:
        """The estimated step of the run, assuming that all regions are as fast as this one."""
        return self._progress + self._steps // len(self._ranks)

    def _has_applied(self, changes: int) -> bool:
        """Whether `changes` updates were applied since the last merge, or the region has reached the last step."""
        return self._num_updates >= changes or self._estimated_step >= self._task.schedule.last_step

    async def _apply_update(self, rank: int, change: PyTree, steps: int) -> None:
        await self._model.apply(self._node, change)
        self._num_updates += 1
        self._steps += steps
        self._positions[rank] += steps
        if self._exchange is None and self._has_applied(self._settings.accumulation):
            positions = list(self._positions.values())
            self._exchange = self._node.spawn(self._sync_with_global(self._model.params, self._steps, positions))

    async def _sync_with_global(self, params: Params, steps: int, positions: list[int]) -> None:
        """Send the model change since the last merge to the global server, and merge the reply."""
        node = self._node
        payload = await node.compute(CONCURRENT_DIFFERENCE, params, self._merged_params)
        if self._task.uplink.has_guard:  # even a no-op encoding would queue for the rank's CPU
            encode = self._task.encode, payload, self._encoder, node.rank, self._model.version
            payload, self._encoder = await node.compute(*encode)
        self._connection.post(CHANGE, payload, steps, positions)
        if (answer := await self._connection.receive(MODEL)) is None:
            self._is_over = True
        else:
            await self._updates.run(self._merge_global_model, answer, steps)

    async def _merge_global_model(self, answer: tuple[Any, ...], steps: int) -> None:
        _, params, _, _, progress, _ = answer
        self._merged_params = await self._node.compute(
            CONCURRENT_MIX, params, self._model.params, self._settings.merge_weight
        )
        self._model.params, self._progress = self._merged_params, progress
        self._num_updates = 0
        self._steps -= steps
        self._exchange = None
