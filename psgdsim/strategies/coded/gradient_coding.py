"""Gradient coding: workers send coded sums of redundant blocks, so that a server need not wait for the slowest."""

from __future__ import annotations

import contextlib
import functools
import itertools
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.errors import PeerLost, StrategyError
from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.parts.settings import Count
from psgdsim.base.types import Params, PyTree
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Job, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Needs, Steps
from psgdsim.strategies.coded.code_settings import CodeSettings
from psgdsim.strategies.coded.codes.base import CodeWeight, GradientCode
from psgdsim.strategies.coded.codes.registry import CodeName, CodePart, as_code
from psgdsim.strategies.coded.packets import PacketCoder, check_precision, has_16_bit_params
from psgdsim.strategies.common.peer_loss import ToleratedErrors
from psgdsim.strategies.common.workers import LEAVE, PUSH_TAG, WorkerRoster, single_server_strategy

MODEL_TAG: Final = "model"
"""The tag of the server's calls: the parameters (None to end), the step, whether the worker's last sum was used."""


@register_strategy("gradient_coding")
@also_called(
    keys={
        "s num_stragglers": "stragglers",
        "m": "pieces",
        "scheme": "code",
        "redundancy replication": RejectedAlias(
            "each block is on stragglers + pieces workers, so subtract the pieces, 1 by default; for example,",
            "stragglers: 2",
        ),
    }
)
def gradient_coding(
    stragglers: Annotated[int, Field(ge=0)],
    code: CodeName | CodePart = "cyclic_repetition",
    code_seed: Annotated[int, Field(ge=0)] | None = None,
    copies: Count | None = None,
    *,
    pieces: Count = 1,
    approximate: bool = False,
) -> Strategy:
    """Get the exact gradient from the fastest N - s workers; each computes s + m blocks and sends 1/m of a gradient.

    The samples of a step are cut into N blocks, and the gradient of each block into m pieces. A worker sends one
    weighted sum of the pieces of its blocks. From any N - s of these sums the server can compute g(w), the gradient of
    all samples, and applies `w <- w - eta g(w)`. The server then sends w to all workers; workers that are still
    computing abandon the step. The result equals synchronous SGD, except for rounding, no matter who straggles, and up
    to s workers may be lost. Each worker computes s + m times as much. That can beat waiting if stragglers are slow
    regardless of their load, or if uplinks are slow. s = 0 with m = 1 is synchronous SGD.

    The codes `stochastic` and `bernoulli` give an approximate gradient, and a worker computes d times as much for any
    s. `decoding_error` in `steps.csv` is sum_i (count_i - 1)^2 over the blocks.

    Bytes per step, for a gradient of G bytes: N G down (none after the last step), and (N - s) G / m to N G / m up.

    Source: Tandon, Lei, Dimakis and Karampatziakis, ICML 2017, arXiv 1612.03301; Ye and Abbe, arXiv 1802.03475.

    Note:
        Sums are encoded and decoded in float64 and sent rounded. Codes that multiply rounding errors by more
        than 1,000 are refused; this affects built-in codes only with both many stragglers and many pieces. Decoding
        multiplies the errors of a lossy codec, too. The server waits for N - s sums even where fewer would do.

    Args:
        stragglers: number of workers that the server does not wait for, s.
        code: a code that `psgdsim list codes` shows, or a matrix with each worker's coefficient of each block.
        code_seed: seed of a random code; null for the scenario's seed. For `cyclic_repetition`, null is 0, because all
            its draws give the same gradient.
        copies: number of workers per block, d, for `stochastic` (exactly) and `bernoulli` (on average); s + 1 if null.
        pieces: number of pieces that a gradient is cut into, m.
        approximate: for a code of your own, whether to skip the check that it decodes, and to count each block as close
            to once as possible, by least squares.
    """
    settings = CodeSettings(as_code(code), stragglers, pieces, copies, code_seed, approximate)
    tolerated = (PeerLost,) if stragglers else ()
    build = functools.cache(settings.build)

    def code_of(task: Task, world_size: int) -> GradientCode:
        return build(world_size, settings.seed(task.seed), is_coarse=has_16_bit_params(task))

    def num_blocks(world_size: int) -> int:
        return build(world_size, settings.seed(0)).num_blocks

    def check(world_size: int, codec: Codec) -> None:
        settings.check_codec(codec)
        first = build(world_size, settings.seed(0))
        if not settings.follows_run_seed:
            settings.check(first)

    def check_task(task: Task, world_size: int) -> None:
        drawn = code_of(task, world_size)
        settings.check(drawn)
        check_precision(drawn, task)
        if drawn.num_blocks != num_blocks(world_size):
            raise settings.part.error("expected the same number of blocks for every seed")

    def redundancy(task: Task, world_size: int) -> float:
        return code_of(task, world_size).redundancy(task.rows(num_blocks(world_size)))

    async def worker(node: Node, task: Task) -> None:
        await _CodedWorker(node, task, code_of(task, node.world_size), tolerated).run()

    async def server(node: Node, task: Task) -> None:
        await _CodedServer(node, task, code_of(task, node.world_size), tolerated).run()

    return single_server_strategy(
        worker,
        server,
        check,
        tolerated,
        check_task=check_task,
        describe=lambda task, world_size: settings.check(code_of(task, world_size)),
        models=Models(evaluates_average=True, averages_state=settings.is_exact),
        steps=Steps(num_blocks=num_blocks, redundancy=settings.fixed_redundancy or redundancy),
        needs=Needs(idle_keys=settings.idle_keys),
    )


class _CodedWorker:
    """Compute a coded sum at the parameters of the server's last call."""

    def __init__(self, node: Node, task: Task, code: GradientCode, tolerated: ToleratedErrors) -> None:
        self._node = node
        self._task = task
        self._tolerated = tolerated
        [self._server] = node.servers
        self._blocks = task.blocks(code.num_blocks)
        self._held_blocks = list(code.row(node.rank))
        self._coder = PacketCoder(code, self._blocks.rows)
        self._is_sending = False

    async def run(self) -> None:
        """Compute until the server stops the run. Each call from the server ends a step."""
        params = (await self._node.compute(self._task.init, 0, None)).params
        self._encoder = await self._node.compute(self._task.init_codec, await self._coder.template(self._node, params))
        job = self._node.spawn(self._compute_and_push(params, 1))
        for count in itertools.count(1):
            params, step, is_used = (await self._node.recv(self._server, tag=MODEL_TAG)).payload
            await self._stop_job(job)
            self._node.record(is_used=float(is_used))
            self._node.end_step(count)
            if params is None:
                await self._node.send(self._server, LEAVE, tag=PUSH_TAG)
                return
            job = self._node.spawn(self._compute_and_push(params, step))

    async def _stop_job(self, job: Job) -> None:
        """Cancel a job that is computing, or wait for a job that is sending."""
        if self._is_sending:
            await job.wait()
        else:
            job.cancel()

    async def _compute_and_push(self, params: Params, step: int) -> None:
        """Compute and send the coded sum of a step."""
        node, task = self._node, self._task
        self._is_sending = False
        ids = [self._blocks.ids(step, block) for block in self._held_blocks]
        losses, gradients = await node.compute(task.gradients, [params] * len(ids), ids, *task.draws(step, len(ids)))
        self._is_sending = True
        coded = await self._coder.encode(node, gradients)
        payload, self._encoder = await node.compute(task.encode, coded, self._encoder, node.rank, step)
        rows = [len(block_ids) for block_ids in ids]
        node.record(loss=await node.compute(task.weighted_sum, [num / sum(rows) for num in rows], losses))
        with contextlib.suppress(*self._tolerated):  # the receive loop sees the loss too
            await node.send(self._server, (step, payload), tag=PUSH_TAG)


class _CodedServer:
    """Update the model from the first N - s sums, and send the new model to all workers."""

    def __init__(self, node: Node, task: Task, code: GradientCode, tolerated: ToleratedErrors) -> None:
        self._node = node
        self._task = task
        self._code = code
        self._workers = WorkerRoster(node, task, tolerated, self._on_worker_lost)
        self._coder = PacketCoder(code, task.rows(code.num_blocks))

    async def run(self) -> None:
        """Update the model until the run ends, then stop the workers."""
        node, task = self._node, self._task
        workers = self._workers
        state = await node.compute(task.init, 0, None)
        await workers.start(await self._coder.template(node, state.params))
        state = await node.restore(state)
        if task.first_step > 1:  # workers start at step 1 unless told otherwise
            for worker in range(node.world_size):
                node.spawn(workers.send(worker, (state.params, task.first_step, False), tag=MODEL_TAG))
        for step in itertools.count(task.first_step):
            sums = await self._collect_sums(step, await self._coder.template(node, state.params))
            weights = self._decoding_weights(list(sums))
            gradient = await self._coder.decode(node, weights, sums, state.params)
            state = await node.compute(task.apply, state, gradient)
            node.record(amplification=float(np.abs(list(weights.values())).max()))
            if not self._code.is_exact:
                node.record(decoding_error=self._code.decoding_error(weights))
            is_running = await node.checkpoint(step, [await task.evaluated(node, state)], state)
            params = state.params if is_running else None
            calls = [
                workers.send(worker, (params, step + 1, worker in weights), tag=MODEL_TAG) for worker in workers.ranks
            ]
            if not is_running:
                await node.gather(*calls)
                await workers.drain()
                return
            for call in calls:
                node.spawn(call)

    def _decoding_weights(self, arrived: list[int]) -> dict[int, CodeWeight]:
        weights = self._code.weights(arrived)
        if not weights:
            raise StrategyError(
                f"the sums of the workers {sorted(arrived)} do not add up to the gradient of all blocks; use fewer "
                "stragglers, another code, or `approximate: true`"
            )
        return weights

    async def _collect_sums(self, step: int, like: PyTree) -> dict[int, Any]:
        """Return the first N - s sums of a step by worker, in arrival order."""
        sums: dict[int, Any] = {}
        while len(sums) < self._node.world_size - self._code.stragglers:
            message = await self._workers.receive()
            if message is None:
                continue
            worker, (version, payload) = message.src, message.payload
            self._workers.lost.discard(worker)
            coded = await self._workers.decode(worker, payload, like)
            if version == step:
                sums[worker] = coded
        return sums

    def _on_worker_lost(self, error: PeerLost) -> None:
        self._workers.reset_decoder(error.peer)
        if len(self._workers.lost) > self._code.stragglers:
            raise error
