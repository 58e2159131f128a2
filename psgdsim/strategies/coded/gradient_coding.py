"""Gradient coding: workers send coded sums of redundant blocks, so that a server need not wait for the slowest."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Sequence
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.errors import PeerLost, StrategyError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.names import Differs, also_called
from psgdsim.base.settings import Count
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Needs, Steps
from psgdsim.strategies.coded.codes import CodeName, make_code
from psgdsim.strategies.coded.codes_base import GradientCode
from psgdsim.strategies.common.peer_loss import Tolerated
from psgdsim.strategies.common.workers import LEAVE, PUSH, Workers, driven_by_server

MODEL: Final = "model"
"""The tag of the server's calls: the parameters (None to end), the step, whether the worker's last sum was used."""


def _combine(highs: Sequence[Any], lows: Sequence[Any], addends: Sequence[PyTree]) -> Any:
    with jax.enable_x64(True):
        weights = [jnp.float64(high) + jnp.float64(low) for high, low in zip(highs, lows, strict=True)]

        def total(*leaves: Any) -> Any:
            terms = [weight * leaf.astype(jnp.float64) for weight, leaf in zip(weights, leaves, strict=True)]
            return functools.reduce(jnp.add, terms).astype(leaves[0].dtype)

        return jax.tree.map(total, *addends)


COMBINE: Final = Kernel("combine", lazy_jit(_combine), "codec")
"""`(highs, lows, trees) -> tree`: the sum of (high + low) times tree, computed in float64 and rounded once."""


async def _weighted_sum(node: Node, weights: Sequence[float], addends: Sequence[PyTree]) -> Any:
    """Sum in float64. Each weight is passed as two numbers, because jax converts Python floats to float32."""
    highs = [float(np.float32(weight)) for weight in weights]
    lows = [weight - high for weight, high in zip(weights, highs, strict=True)]
    return await node.compute(COMBINE, highs, lows, list(addends))


@register_strategy("gradient_coding")
@also_called(
    keys={
        "s num_stragglers": "stragglers",
        "scheme": "code",
        "redundancy replication": Differs(
            "each block is on stragglers + 1 workers, so subtract 1; for example,", "stragglers: 2"
        ),
    }
)
def gradient_coding(
    stragglers: Annotated[int, Field(ge=0)],
    code: CodeName = "cyclic_repetition",
    code_seed: Annotated[int, Field(ge=0)] = 0,
    copies: Count | None = None,
) -> Strategy:
    """Get the exact gradient from the fastest N - s workers, each of which sends one coded sum of s + 1 blocks.

    The samples of a step are cut into N blocks. Worker i sends a weighted mean of the gradients of its s + 1 blocks.
    From any N - s of these means the server can compute g(w), the gradient of all samples, and applies `w <- w - eta
    g(w)`. Then it sends w to all workers; those that are still computing abandon it. The result equals synchronous SGD,
    except for rounding, no matter who straggles, and up to s workers may be lost. Each worker computes s + 1 times as
    much, which pays off if stragglers are slow regardless of their load. s = 0 is synchronous SGD.

    The codes `stochastic` and `bernoulli` give an approximate gradient, and a worker computes d times as much for any
    s. With `stochastic` the mean is exact if stragglers are random; d = 1 ignores stragglers. With `bernoulli` the
    server weights the sums so that each block counts as close to once as possible. `decoding_error` in `steps.csv` is
    sum_i (count_i - 1)^2 over the blocks.

    Bytes per step: N m down (none after the last step), and (N - s) m to N m up.

    Source: Tandon, Lei, Dimakis and Karampatziakis, ICML 2017, arXiv 1612.03301; Bitar, Wootters and El Rouayheb, ISIT
    2019, arXiv 1905.05383; Charles, Papailiopoulos and Ellenberg, arXiv 1711.06771.

    Note:
        Sums are encoded and decoded in float64 and sent as float32. Random codes that would multiply rounding errors by
        more than 1,000 are refused. Decoding multiplies the errors of a lossy codec, too. The server waits for N - s
        sums even where fewer would do (`fractional_repetition`).

    Args:
        stragglers: number of workers that the server does not wait for, s.
        code: `fractional_repetition`, groups of s + 1 workers send the same plain sum (s + 1 must divide world_size);
            `cyclic_repetition`, worker i has the blocks i to i + s with random coefficients; `stochastic`, each block
            is on d workers with equal weights; `bernoulli`, each block is on each worker with probability d / N.
        code_seed: seed of the coefficients or of the placement.
        copies: number of workers per block, d, for `stochastic` (exactly) and `bernoulli` (on average); s + 1 if null.
    """
    if copies is not None and code not in ("stochastic", "bernoulli"):
        raise ValueError(f"copies: only codes 'stochastic' and 'bernoulli' have copies; got code {code!r}")
    tolerated = (PeerLost,) if stragglers else ()

    @functools.cache
    def make(world_size: int) -> GradientCode:
        return make_code(code, world_size, stragglers, code_seed, copies)

    def check(world_size: int, _codec: Codec) -> None:
        make(world_size)

    async def worker(node: Node, task: Task) -> None:
        await _Worker(node, task, make(node.world_size), tolerated).run()

    async def server(node: Node, task: Task) -> None:
        await _Server(node, task, make(node.world_size), tolerated).run()

    models = Models(evaluates_average=True, averages_state=code not in ("stochastic", "bernoulli"))
    steps = Steps(redundancy=copies or stragglers + 1)
    is_random = code in ("cyclic_repetition", "bernoulli")
    needs = Needs(idle_keys={} if is_random else {"code_seed": f"with code {code}, which is not random"})
    return driven_by_server(worker, server, check, tolerated, models=models, steps=steps, needs=needs)


def _weights_of(code: GradientCode, task: Task, worker: int) -> dict[int, float]:
    """Return the weight of each block in a worker's message."""
    rows = task.rows(code.num)
    return {block: rows[block] / task.global_rows * each for block, each in code.row(worker).items()}


class _Worker:
    """Compute a coded sum at the parameters of the server's last call."""

    def __init__(self, node: Node, task: Task, code: GradientCode, tolerated: Tolerated) -> None:
        self._node, self._task, self._tolerated = node, task, tolerated
        [self._server] = node.servers
        self._blocks, self._row = task.blocks(node.world_size), _weights_of(code, task, node.rank)
        self._is_sending = False

    async def run(self) -> None:
        """Compute until the server stops the run. Each call from the server ends a step."""
        params = (await self._node.compute(self._task.init, 0, None)).params
        self._encoder = await self._node.compute(self._task.init_codec, params)
        job = self._node.spawn(self._work(params, 1))
        for count in itertools.count(1):
            params, step, is_used = (await self._node.recv(self._server, tag=MODEL)).payload
            await self._end(job)
            self._node.record(is_used=float(is_used))
            self._node.end_step(count)
            if params is None:
                await self._node.send(self._server, LEAVE, tag=PUSH)
                return
            job = self._node.spawn(self._work(params, step))

    async def _end(self, job: Job) -> None:
        """Cancel the job if it is computing; wait for it if it is sending."""
        if self._is_sending:
            await job.wait()
        else:
            job.cancel()

    async def _work(self, params: Params, step: int) -> None:
        """Compute the sum of a step and send it."""
        node, task = self._node, self._task
        self._is_sending = False
        ids = [self._blocks.ids(step, block) for block in self._row]
        losses, gradients = await node.compute(task.gradients, [params] * len(ids), ids, *task.draws(step, len(ids)))
        self._is_sending = True
        total = sum(self._row.values())
        coded = await _weighted_sum(node, [weight / total for weight in self._row.values()], gradients)
        payload, self._encoder = await node.compute(task.encode, coded, self._encoder, node.rank, step)
        rows = [len(each) for each in ids]
        node.record(loss=await node.compute(task.weighted_sum, [num / sum(rows) for num in rows], losses))
        with contextlib.suppress(*self._tolerated):  # the receive loop sees the loss too
            await node.send(self._server, (step, payload), tag=PUSH)


class _Server:
    """Update the model from the first N - s sums, and send it to all workers."""

    def __init__(self, node: Node, task: Task, code: GradientCode, tolerated: Tolerated) -> None:
        self._node, self._task, self._code = node, task, code
        self._workers = Workers(node, task, tolerated, self._lose)
        self._totals = [sum(_weights_of(code, task, worker).values()) for worker in range(node.world_size)]

    async def run(self) -> None:
        """Update the model until the run ends, then stop the workers."""
        node, task, workers = self._node, self._task, self._workers
        state = await node.compute(task.init, 0, None)
        await workers.start(state.params)
        state = await node.restore(state)
        if task.first_step > 1:  # workers start at step 1 unless told otherwise
            for worker in range(node.world_size):
                node.spawn(workers.send(worker, (state.params, task.first_step, False), tag=MODEL))
        for step in itertools.count(task.first_step):
            sums = await self._collect(step, state.params)
            weights = self._weights(list(sums))
            factors = [weight * self._totals[worker] for worker, weight in weights.items()]
            gradient = await _weighted_sum(node, factors, [sums[worker] for worker in weights])
            state = await node.compute(task.apply, state, gradient)
            node.record(amplification=max(map(abs, weights.values())))
            if not self._code.is_exact:
                node.record(decoding_error=self._code.error(weights))
            is_running = await node.checkpoint(step, [await task.evaluated(node, state)], state)
            params = state.params if is_running else None
            calls = [workers.send(worker, (params, step + 1, worker in weights), tag=MODEL) for worker in workers.ranks]
            if not is_running:
                await node.gather(*calls)
                await workers.drain()
                return
            for call in calls:
                node.spawn(call)

    def _weights(self, arrived: list[int]) -> dict[int, float]:
        weights = self._code.weights(arrived)
        if weights is None:
            raise StrategyError(
                f"the sums of the workers {sorted(arrived)} do not add up to the gradient of all blocks; use another "
                "code_seed, fewer stragglers, or code 'fractional_repetition'"
            )
        return weights

    async def _collect(self, step: int, like: PyTree) -> dict[int, Any]:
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

    def _lose(self, error: PeerLost) -> None:
        self._workers.reset(error.peer)
        if len(self._workers.lost) > self._code.stragglers:
            raise error
