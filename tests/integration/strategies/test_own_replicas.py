"""A run of a user's strategy says whose model it scores, and what a crash has done to its programs."""

from __future__ import annotations

import contextlib
import itertools
from contextlib import nullcontext

import jax
import numpy as np
import pytest

import psgdsim
from psgdsim import collectives
from psgdsim.base.errors import ScenarioError
from psgdsim.errors import PeerLost, RankFailed, StrategyError
from psgdsim.node import Kernel
from psgdsim.strategies import Engines, Models, Recovery, Strategy, register_strategy

SHIFT = Kernel("shift", jax.jit(lambda tree, rank, size: jax.tree.map(lambda leaf: leaf + rank * size, tree)))


@register_strategy("shifted_replicas")
def shifted_replicas(shift: float, *, is_replicated: bool = True, has_server: bool = False) -> Strategy:
    async def program(node, task):
        params = (await node.compute(task.init, 0, None)).params
        for step in task.steps():
            if not await node.checkpoint(step, [await node.compute(SHIFT, params, node.rank, shift)]):
                return

    servers = {"server": program, "num_servers": 1} if has_server else {"engines": Engines(vectorized=True)}
    return Strategy(program, models=Models(is_replicated=is_replicated), **servers)


def shifted(tiny, tmp_path, said=None, **settings):
    scenario = tiny | {"strategy": {"kind": "shifted_replicas", **settings}}
    return psgdsim.run(scenario, out=tmp_path / "run", announce=None if said is None else said.append)


@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        ({"shift": 0.1}, r"rank 1 ends with other parameters than rank 0, .*of its own, write .*is_replicated=False"),
        ({"shift": 1e-6}, r"by up to \S+e-06 of their size, .*add in the same order"),
        ({"shift": 0.1, "has_server": True}, r"rank 3 ends .*server's model, write .*is_lock_step=False"),
    ],
)
def test_unequal_replicas_fail_with_what_to_write(settings, advice, tiny, tmp_path):
    with pytest.raises(StrategyError, match=advice):
        shifted(tiny, tmp_path, **settings)


def test_the_vectorized_engine_may_only_round_differently(tiny, tmp_path):
    many = tiny | {"world_size": 65}
    assert shifted(many, tmp_path / "close", shift=1e-7).summary["engine"] == "vectorized"
    with pytest.raises(StrategyError, match="rank 1 ends with other parameters"):
        shifted(many, tmp_path / "far", shift=0.1)


def test_a_target_that_cuts_a_round_short_only_warns(tiny, tmp_path):
    run = shifted(tiny | {"target_accuracy": 0.001, "evaluate": {"every": "1 steps"}}, tmp_path, shift=0.1)
    assert "the run has scored the model of rank 0" in run.summary["remarks"][-1]


@pytest.mark.parametrize("has_server", [False, True])
def test_own_models_are_scored_by_their_mean(has_server, tiny, tmp_path):
    said = []
    run = shifted(tiny, tmp_path / "shifted", said, shift=0.5, is_replicated=False, has_server=has_server)
    initial = shifted(tiny, tmp_path / "equal", shift=0).params
    for name, array in run.params.items():  # the three workers add 0, 0.5 and 1
        np.testing.assert_allclose(array, initial[name] + 0.5, atol=1e-6)
    size = sum(array.size for array in initial.values())
    assert run.summary["final"]["replica_distance"] == pytest.approx(np.sqrt(size / 6))
    assert any("to score the server's" in line for line in said) == has_server
    assert "scored_rank" not in run.summary


@register_strategy("mean_without_a_state")
def mean_without_a_state() -> Strategy:
    async def worker(node, task):
        blocks, state = task.blocks(node.world_size), await node.compute(task.init, 0, None)
        for step in task.steps():
            await collectives.barrier(node, tag=f"begin {step}")
            _, mine = await node.compute(task.gradients, [state.params], [blocks.ids(step, node.rank)])
            total = await collectives.ring_all_reduce(node, mine[0], tag=f"sum {step}")
            state = await node.compute(task.apply, state, total)
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(worker)


@pytest.mark.parametrize(("at", "step"), [("50 ms", 1), ("250 ms", 3)])
def test_a_crash_that_is_over_before_it_is_noticed_is_no_deadlock(at, step, tiny, tmp_path):
    tiny |= {"strategy": {"kind": "mean_without_a_state"}, "compute": {"kind": "constant", "time": "100 ms"}}
    tiny["faults"] = [{"kind": "crash", "rank": 1, "at": at, "restart_after": "1 ms"}]
    with pytest.raises(RankFailed, match=f"rank 1: step {step}: it crashed"):
        psgdsim.run(tiny, out=tmp_path / "run")


@register_strategy("patient_server")
def patient_server() -> Strategy:
    async def server(node, task):
        params = (await node.compute(task.init, 0, None)).params
        for step in task.steps():
            await node.sleep(1)
            if not await node.checkpoint(step, [params]):
                break
        with contextlib.suppress(PeerLost):
            await node.send_each(range(node.world_size), None, tag="stop")

    async def worker(node, task):
        for step in itertools.islice(task.steps(), 2):
            await node.sleep(1)
            node.end_step(step)
        await node.recv(node.servers[0], tag="stop")

    return Strategy(worker, server=server, num_servers=1, is_lock_step=False, recovery=Recovery(survives_loss=True))


def test_a_crash_that_resets_a_program_is_reported(tiny, tmp_path):
    tiny["strategy"] = {"kind": "patient_server"}
    tiny["faults"] = [{"kind": "crash", "rank": 2, "at": "1.5 s", "restart_after": "1 ms"}]
    summary = psgdsim.run(tiny, out=tmp_path / "run").summary
    assert any("the program of rank 2 started again" in line and "was reset" in line for line in summary["remarks"])
    assert summary["scored_rank"] == 3


@register_strategy("with_shared_state")
def with_shared_state(where: str) -> Strategy:
    seen = []

    async def worker(node, task):
        own, params = [], (await node.compute(task.init, 0, None)).params
        for step in task.steps():
            (seen if where == "factory" else own).append(np.random.rand() if where == "generator" else step)
            if not await node.checkpoint(step, [params]):
                return

    return Strategy(worker)


@pytest.mark.parametrize(
    ("where", "named"), [("factory", "the variable 'seen'"), ("generator", "numpy's global generator"), ("rank", None)]
)
def test_state_that_only_simulated_ranks_share_is_reported(where, named, tiny, tmp_path):
    tiny["strategy"] = {"kind": "with_shared_state", "where": where}
    remarks = psgdsim.run(tiny, out=tmp_path / "run").summary.get("remarks", [])
    said = [line.partition(", which")[0] for line in remarks if "which all ranks share" in line]
    assert said == ([f"strategy: its programs change {named}"] if named else [])


@register_strategy("by_hand")
def by_hand() -> Strategy:
    async def worker(node, task):
        params = (await node.compute(task.init, 0, None)).params
        for step in task.steps():
            params = await node.compute(task.weighted_sum, [1 - task.optimizer.learning_rate], [params])
            await node.checkpoint(step, [params])

    return Strategy(worker)


@pytest.mark.parametrize(
    ("strategy", "kind", "is_idle"),
    [("by_hand", "adam", True), ("by_hand", "sgd", False), ("mean_without_a_state", "adam", False)],
)
def test_an_optimizer_of_which_only_the_rate_is_used_is_refused(strategy, kind, is_idle, tiny, tmp_path):
    tiny |= {"strategy": {"kind": strategy}, "optimizer": {"kind": kind, "learning_rate": 0.1}}
    with pytest.raises(ScenarioError, match=r"optimizer\.kind has no effect") if is_idle else nullcontext():
        psgdsim.run(tiny, out=tmp_path / "run")
