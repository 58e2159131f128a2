"""Coded distributed computing for SGD: replicate blocks, combine them, and serve many ranks with one packet."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.data.blocks.assignment import AssignmentName, AssignmentPart, Redundancy, num_holders
from psgdsim.strategies.base import StepRow, Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Needs, Recovery, Steps, Updates, declared_redundancy
from psgdsim.strategies.coded.codes.registry import CodePart
from psgdsim.strategies.coded.schemes import BITWISE_CODES, ShuffleCode, ShuffleScheme, make_scheme


@register_strategy("coded_shuffle")
@also_called(keys={"r computation_load": "redundancy", "block_assignment": "assignment"})
def coded_shuffle(
    redundancy: Redundancy,
    code: ShuffleCode | CodePart = "ccdc",
    learning_rates: list[Annotated[float, Field(gt=0)]] | None = None,
    seeds: list[Annotated[int, Field(ge=0)]] | None = None,
    assignment: AssignmentName | AssignmentPart = "cyclic",
) -> Strategy:
    """Compute every block on r ranks, and exchange what is missing in coded multicasts: coded SGD.

    With `linear`, each of the K ranks cuts its gradients into r pieces, and multicasts one weighted sum of the pieces.
    All ranks decode the gradient of synchronous SGD from the K packets, except for rounding. `linear` trains one model
    for any K and r, and is the only code here that needs no equal bits between machines.

    With `ccdc`, ranks sum the gradients of their blocks, cut the sums into K shards and exchange the missing shards as
    XORs of raw float bits. This code trains J = C(K, r+1) models at once, or one if r = K-1. Each subset of r+1 ranks
    has a model, whose batch is cut into r+1 blocks. Each block is on all of these ranks but one. Rank q sums shard q of
    each model, and multicasts its sums. The run reports the mean metrics over the seeds, and exports the first model.

    All codes gain most where the network copies multicasts (`topology.multicast: native` or `relay`). None takes a
    codec; `gradient_coding` with `pieces` does. docs/gradient_coding.md says when a code pays.

    Wire size: with `linear`, 1/r of a gradient per rank. With `ccdc`, (1 - r/K)(r + 1)/r times the values wanted; each
    packet also contains a 4-byte checksum for each of its r terms, which detects damaged packets and ranks whose
    arithmetic differs.

    Source: Li, Maddah-Ali, Avestimehr, ISIT 2018, arXiv 1805.01993; for `cdc_all_gather` Li, Maddah-Ali, Yu,
    Avestimehr, IEEE T-IT 2018, arXiv 1604.07086; for `linear` Ye and Abbe, arXiv 1802.03475, without stragglers; for
    `ndc` the platform Parallel-SGD.

    Args:
        redundancy: number of ranks that store each block, r, from 1 to world_size.
        code: `linear`, weighted sums of pieces; `ccdc`, sum and encode; `combine`, sum without encoding (the baseline
            of `ccdc`); `cdc_all_gather`, encode without summing: every rank gets the gradient of every block; `ndc`,
            each holder of a block sends one slice of it. A matrix or a code of your own replaces the coefficients of
            `linear`, with r pieces.
        learning_rates: one for each model; null for the optimizer's. The rate with the lowest training loss is the
            result.
        seeds: one for each model, added to the scenario's; by default 0, 1, ..., or 0 for all if there are
            `learning_rates`.
        assignment: which ranks compute which blocks, for `linear` and `ndc`.
    """

    @functools.cache
    def scheme(world_size: int) -> ShuffleScheme:
        return make_scheme(code, assignment, world_size, num_holders(redundancy, world_size))

    def check(world_size: int, codec: Codec) -> None:
        jobs = scheme(world_size).placement.num_jobs
        for name, values in (("learning_rates", learning_rates), ("seeds", seeds)):
            if values is not None and len(values) != jobs:
                raise ValueError(f"{name}: expected one per model, {jobs} for this code; got {len(values)}")
        if not codec.is_identity:
            raise ValueError("codec: coded_shuffle decodes from exact packets; expected codec 'identity'")

    def jobs(world_size: int) -> list[tuple[int, float | None]]:
        num = scheme(world_size).placement.num_jobs
        offsets = seeds
        if offsets is None:
            offsets = [0] * num if learning_rates is not None else list(range(num))
        rates: Sequence[float | None] = learning_rates or [None] * num
        return list(zip(offsets, rates, strict=True))

    def summarize(world_size: int, rows: Sequence[StepRow]) -> dict[str, Any]:
        return {"coded": scheme(world_size).summary(rows)}

    async def worker(node: Node, task: Task) -> None:
        await _train(node, task, scheme(node.world_size), jobs(node.world_size))

    idle_keys = {} if code in ("linear", "ndc") else {"assignment": "unless the code is linear or ndc"}
    return Strategy(
        worker,
        check,
        check_task=lambda task, world_size: scheme(world_size).check_task(task),
        describe=lambda _task, world_size: scheme(world_size).note,
        summarize=summarize,
        steps=Steps(
            num_blocks=lambda world_size: scheme(world_size).placement.num_slots,
            num_gradients=lambda world_size: len(scheme(world_size).placement.blocks),
            depends_on_time=False,
            num_messages=lambda world_size: scheme(world_size).num_messages,
            redundancy=declared_redundancy(redundancy),
        ),
        needs=Needs(idle_keys=idle_keys),
        models=Models(
            is_bitwise=code in BITWISE_CODES,
            evaluates_average=True,
            averages_state=True,
            seed_offsets=lambda world_size: [offset for offset, _ in jobs(world_size)],
            settings=lambda _world_size: learning_rates or (),
        ),
        updates=Updates(is_encoded=False),
        recovery=Recovery(needs_all="each group decodes with packets of all its members"),
    )


async def _train(node: Node, task: Task, scheme: ShuffleScheme, jobs: list[tuple[int, float | None]]) -> None:
    """Train all jobs, one optimizer step each per step."""
    placement = scheme.placement
    exchange = scheme.exchange(node, task)
    samples = task.blocks(placement.num_slots)
    states = [await node.compute(task.init, offset, rate) for offset, rate in jobs]
    held = [placement.blocks[i] for i in placement.held_by(node.rank)]
    states = await node.restore(states)
    for step in task.steps():
        ids = [samples.ids(step, block.slot) for block in held]
        models = [states[block.job].params for block in held]
        losses, gradients = await node.compute(task.gradients, models, ids, *task.draws(step, len(ids)))
        shares = [len(rows) / task.global_rows for rows in ids]
        gradients = await exchange(node, gradients, shares, step)
        states = [
            await node.compute(task.apply, state, gradient) for state, gradient in zip(states, gradients, strict=True)
        ]
        node.record(loss=await node.compute(task.weighted_sum, [share / sum(shares) for share in shares], losses))
        if not await node.checkpoint(step, [await task.evaluated(node, state) for state in states], states):
            return
