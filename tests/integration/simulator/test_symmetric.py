"""A user's `Symmetric` program keeps the group clock only if other ranks make the calls of rank 0."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from builders.scenarios import sized_scenario, star

from psgdsim import collectives
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.core.collectives import ADD, CUT, JOIN, RAVEL, SPLIT
from psgdsim.core.node import Kernel
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.run import run_sim
from psgdsim.strategies import Engines, Steps, Strategy, Symmetric, elastic

JOB = sized_scenario(
    "symmetric", world_size=40, parameters=1003, max_steps=2,
    compute={"kind": "constant", "time": "1 s"}, topology=star("1 Gbit/s", "5 us"), trace="steps",
)  # fmt: skip


def program(extra):
    """Return a program that calls `extra` after each gradient."""

    async def worker(node, task):
        blocks = task.blocks(node.world_size)
        state = await node.restore(await node.compute(task.init, 0, None))
        for step in task.steps():

            async def gradient(num=1, step=step):
                ids = blocks.ids(step, node.rank)
                return (await node.compute(task.gradients, [state.params] * num, [ids] * num))[1][0]

            await extra(node, await node.compute(RAVEL, await gradient()), gradient, step)
            if not await node.checkpoint(step, [state.params], state):
                return

    return worker


def experiment_of(strategy, **changes):
    return replace(build(from_dict(JOB | changes)), strategy=strategy)


def row_of(node, size=8):
    first = node.rank - node.rank % size
    return range(first, first + size)


async def leaders_compute(node, vector, gradient, step):
    if node.rank % 8 == 0:
        await gradient()


async def sleeps_by_rank(node, vector, gradient, step):
    await node.sleep(node.rank / 10)


async def last_has_more_samples(node, vector, gradient, step):
    await gradient(2 if node.rank == 39 else 1)


async def one_rank_sleeps(node, vector, gradient, step):
    if node.rank == 5:
        await node.sleep(1)


async def rows_differ_in_payload(node, vector, gradient, step):
    part, _ = await node.compute(SPLIT, vector, 10 if node.rank < 8 else 500)
    await collectives.ring_all_reduce(node, part, tag=f"{step}", ranks=row_of(node))


async def rows_differ_in_size(node, vector, gradient, step):
    await collectives.ring_all_reduce(node, vector, tag=f"{step}", ranks=row_of(node, 8 if node.rank < 8 else 4))


async def job_sleeps_by_rank(node, vector, gradient, step):
    await node.spawn(node.gather(node.sleep(2 if node.rank else 1), node.sleep(1))).wait()


async def late_in_the_round(node, vector, gradient, step):
    if step == 2 and node.rank:
        await node.sleep(1)


@pytest.mark.parametrize(
    ("extra", "reason"),
    [
        (leaders_compute, "kernel 'gradients?' for 1 samples on rank 0, but the end of step 1 on rank 1"),
        (sleeps_by_rank, r"its call 4 is a sleep of 0\.0 s on rank 0, but a sleep of 0\.1 s on rank 1"),
        (last_has_more_samples, "for 2 samples on rank 39"),
        (one_rank_sleeps, r"a sleep of 1\.0 s on rank 5"),
        (rows_differ_in_payload, r"float32\[10\] on rank 0, but ring_all_reduce of 8 ranks with float32\[500\]"),
        (rows_differ_in_size, "but ring_all_reduce of 4 ranks .* on rank 20"),
        (job_sleeps_by_rank, r"a sleep of 2\.0 s on rank 1"),
        (late_in_the_round, "the end of step 2 on rank 0, but a sleep"),
    ],
)
def test_program_wrongly_marked_symmetric_falls_back_to_per_rank_execution(extra, reason):
    worker = program(extra)
    marked, unmarked = (experiment_of(Strategy(each, steps=Steps(period=2))) for each in (Symmetric(worker), worker))
    with pytest.raises(EngineNotApplicable, match=reason):
        GroupClockRun(marked).run()
    assert run_sim(marked).rows == run_sim(unmarked).rows


def test_a_branch_of_a_later_round_is_found():
    async def leader_evaluates(node, vector, gradient, step):
        if node.rank == 0 and step % 20 == 0:
            await gradient()

    outcome = run_sim(experiment_of(Strategy(Symmetric(program(leader_evaluates))), max_steps=25))
    assert outcome.time == pytest.approx(26)
    assert "group clock" not in outcome.ways


async def passes_on(node, vector, gradient, step):
    await node.send((node.rank + 1) % node.world_size, vector, tag="on")
    await node.recv(tag="on")


async def tells_two(node, vector, gradient, step):
    await node.multicast([(node.rank + shift) % node.world_size for shift in (1, 2)], vector, tag="two")
    await node.gather(node.recv(tag="two"), node.recv(tag="two"))


async def listens_in_vain(node, vector, gradient, step):
    job = node.spawn(node.recv(tag="never"))
    await gradient()
    job.cancel()


async def reads_a_count(node, vector, gradient, step):
    await node.sleep(len(await node.read(np.zeros(3))))


async def waits_for_an_even_second(node, vector, gradient, step):
    await node.sleep(2 - node.now % 2)


async def rests_unless_last(node, vector, gradient, step):
    await node.sleep(0.0 if await node.is_last(step) else 0.5)


async def repeats_a_kernel(node, vector, gradient, step):
    await node.iterate(Kernel("double", lambda carry, first, stop: carry * 2.0 ** (stop - first)), 2, vector)


WITH_VALUES = {"model": {"kind": "quadratic", "dim": 1003}, "execution": "batched"}
TIMED = WITH_VALUES | {"timed_as": {"parameters": 10**5}}


@pytest.mark.parametrize(
    "changes",
    [{}, WITH_VALUES, TIMED, TIMED | {"execution": "exact"}],
    ids=["sized", "values", "timed", "timed, exact"],
)
@pytest.mark.parametrize(
    "extra",
    [
        passes_on,
        tells_two,
        listens_in_vain,
        reads_a_count,
        waits_for_an_even_second,
        rests_unless_last,
        repeats_a_kernel,
    ],
)
def test_the_marks_change_no_result_whatever_a_program_calls(extra, changes, monkeypatch):
    monkeypatch.setattr("psgdsim.sim.run.pays_off", lambda *_: True)
    worker = program(extra)
    strategies = Strategy(Symmetric(worker), engines=Engines(vectorized=True)), Strategy(worker)
    marked, unmarked = (run_sim(experiment_of(each, **changes)) for each in strategies)
    assert str(marked.error) == str(unmarked.error)
    assert marked.error is None or extra is reads_a_count  # a large model has no values to read
    assert marked.time == pytest.approx(unmarked.time)
    assert [each.sent_nbytes for each in marked.reports] == [each.sent_nbytes for each in unmarked.reports]


async def sums_in_a_grid(node, vector, gradient, step):
    row = row_of(node)
    own = (await node.compute(CUT, vector, 8))[node.rank % 8]
    part = await collectives.ring_reduce_scatter(node, vector, tag=f"in {step}", ranks=row)
    await node.compute(ADD, own, part)
    part = await collectives.ring_all_reduce(node, part, tag=f"x {step}", ranks=range(node.rank % 8, 40, 8))
    parts = await collectives.ring_all_gather(node, part, tag=f"out {step}", ranks=row)
    total = await node.compute(JOIN, parts)
    shared = await collectives.broadcast(node, total if node.rank == row[0] else None, tag=f"b {step}", ranks=row)
    await node.compute(ADD, shared, vector)


async def ticks_in_the_background(node, vector, gradient, step):
    async def tick():
        while True:
            await node.sleep(0.3)

    job = node.spawn(tick())
    await gradient()
    job.cancel()


@pytest.mark.parametrize("extra", [sums_in_a_grid, ticks_in_the_background])
def test_symmetric_program_uses_the_group_clock(extra):
    uneven = {"batch_size": None, "global_batch_size": 100}
    assert "group clock" in run_sim(experiment_of(Strategy(Symmetric(program(extra))), **uneven)).ways


@pytest.mark.parametrize(("extra", "is_kept"), [(sums_in_a_grid, True), (sleeps_by_rank, False)])
def test_a_built_in_wrapper_does_not_hide_the_program(extra, is_kept):
    outcome = run_sim(experiment_of(elastic(Strategy(Symmetric(program(extra))))))
    assert (outcome.error, "group clock" in outcome.ways) == (None, is_kept)


def test_an_error_of_another_rank_ends_the_run():
    async def fails(node, vector, gradient, step):
        if node.rank == 39:
            raise ValueError("only here")

    assert "only here" in str(run_sim(experiment_of(Strategy(Symmetric(program(fails))))).error)


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, {"kind": "diloco", "on_peer_loss": "drop"}])
def test_built_in_programs_are_not_checked(strategy):
    assert build(from_dict(JOB | {"strategy": strategy})).strategy.worker.is_built_in
