"""Users' programs may change numpy's arrays in place, use numpy's integers, and have kernels with state."""

from __future__ import annotations

import json

import jax
import numpy as np
import pytest
from own_parts.naive_methods import READS, curve, gradient, initial, scenario

import psgdsim
from psgdsim import collectives
from psgdsim.errors import ProgramError
from psgdsim.node import Kernel
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.strategies import Strategy, elastic, register_strategy
from psgdsim.testing.programs import run_program
from psgdsim.topologies import star

SAVED = {"checkpoint": {"every": "3 steps"}}
CRASH = {"kind": "crash", "rank": 1, "at_step": 8, "restart_after": "1 s"}


def results(program, num_ranks=3, multicast="native"):
    return run_program(program, num_ranks, star(1e9, 1e-3, multicast=multicast)).results


# --- messages and kernels -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("multicast", ["native", "unicast"])
@pytest.mark.parametrize("size", [2, 5000])
def test_the_sender_and_each_receiver_have_arrays_of_their_own(multicast, size):
    async def program(node):
        x = np.ones(size)
        if node.rank == 0:
            job = node.spawn(node.multicast(np.array([1, 2]), [x, np.broadcast_to(x, (1, size))], tag="x"))
            await node.sleep(np.float32(1e-6))
            x += 100
            await job.wait()
            return float(x[0])
        x, view = (await node.recv(np.int64(0), tag="x")).payload
        x += node.rank
        await node.sleep(1)
        return float(x[0] + view[0, 0])

    assert results(program, multicast=multicast) == [101, 3, 4]


def test_a_scalar_of_numpy_arrives_as_one():
    async def program(node):
        await node.send(1 - node.rank, np.int64(node.rank), tag="rank")
        return {(await node.recv(tag="rank")).payload: "usable as a key"}

    assert [list(each) for each in results(program, 2)] == [[1], [0]]


@pytest.mark.parametrize("gather", [collectives.all_gather, collectives.ring_all_gather])
@pytest.mark.parametrize("num_ranks", [1, 3, 20])
def test_gathered_payloads_are_copies_even_of_the_own_one(gather, num_ranks):
    async def program(node):
        x = np.ones(2)
        everyones = await gather(node, x, tag="x")
        for each in everyones:
            each[...] *= 2
        await node.sleep(1)
        return float(x[0]), float(sum(everyones)[0])

    assert results(program, num_ranks) == [(1, 2 * num_ranks)] * num_ranks


def test_node_read_returns_a_writable_copy():
    ones = Kernel("ones", jax.jit(lambda: jax.numpy.ones(2)))

    async def program(node):
        value = await node.compute(ones)
        first = await node.read(value)
        first -= 1
        return first.tolist(), (await node.read(value)).tolist()

    assert results(program, 2) == [([0, 0], [1, 1])] * 2


def test_a_kernel_with_state_runs_once_per_call_and_changes_the_programs_own_containers():
    async def program(node):
        generator = np.random.default_rng(0)

        def add_noise(state):
            state["array"] += generator.random()
            state["value"] = state["value"] + generator.random()

        noise, kernel = Kernel("noise", lambda: jax.numpy.float32(generator.random())), Kernel("add", add_noise)
        first, second = await node.compute(noise), await node.compute(noise)
        state = {"array": np.zeros(()), "value": second}
        await node.compute(kernel, state)
        return [float(each) for each in await node.read([first, second, state["array"], state["value"]])]

    a, b, c, d = np.random.default_rng(0).random(4)
    assert results(program, 2) == [pytest.approx([a, b, c, b + d])] * 2


@pytest.mark.parametrize(
    "all_reduce",
    [
        collectives.ring_all_reduce,
        collectives.RingInChunks(1000),
        collectives.direct_all_reduce,
        collectives.recursive_doubling_all_reduce,
        collectives.halving_doubling_all_reduce,
        collectives.tree_all_reduce,
        collectives.pipelined_tree_all_reduce,
        lambda node, tree, tag: collectives.hierarchical_all_reduce(node, tree, tag=tag, group_size=np.int64(2)),
        lambda node, tree, tag: collectives.leader_all_reduce(node, tree, tag=tag, group_size=2, ranks=np.arange(4)),
    ],
)
@pytest.mark.parametrize("is_announced", [False, True])
def test_all_reduces_sum_trees(all_reduce, is_announced):
    async def program(node):
        tree = {"w": np.full((4, 4), node.rank + 0.5), "more": [np.arange(16) * node.rank]}
        call = node.collective(all_reduce, tree, tag="sum") if is_announced else all_reduce(node, tree, tag="sum")
        return jax.tree.map(np.ndarray.tolist, await node.read(await call))

    assert results(program, 4) == [{"w": [[8.0] * 4] * 4, "more": [list(range(0, 96, 6))]}] * 4


def test_a_reduce_sums_plain_numbers_at_its_root():
    async def program(node):
        return await node.read(await collectives.reduce(node, (node.rank, 0.5), tag="sum", root=np.int64(1)))

    assert results(program) == [None, (3, 1.5), None]


@pytest.mark.extra
def test_tensors_arrive_as_tensors_and_a_state_dict_loads():
    torch = pytest.importorskip("torch")

    async def program(node):
        net = torch.nn.Linear(2, 1, bias=False).to(torch.bfloat16)
        net.weight.data.fill_(node.rank + 1)
        net.load_state_dict(await collectives.broadcast(node, net.state_dict(), tag="model", root=1))
        net.weight.data += node.rank
        total = await collectives.ring_all_reduce(node, list(net.parameters()), tag="sum")
        return net.weight.tolist(), (await node.read(total))[0].tolist()

    assert results(program) == [([[2 + rank] * 2], [[9, 9]]) for rank in range(3)]


# --- whole runs ---------------------------------------------------------------------------------------------------


@register_strategy("sgd_in_place")
def sgd_in_place(*, is_elastic: bool = False, restores: bool = True) -> Strategy:
    async def worker(node, task):
        x, seen = await initial(node, task), np.zeros(())
        if restores:
            x, seen = await node.restore((x, seen))
        for step in task.steps():
            total = await collectives.ring_all_reduce(node, await gradient(node, task, x, step), tag=f"sum {step}")
            for name, g in (await node.read(total)).items():
                x[name] -= task.optimizer.learning_rate * g / node.world_size
            seen += 1
            node.record(seen=seen)
            if not await node.checkpoint(np.int64(step), [x], (x, seen)):
                return

    strategy = Strategy(worker, needs=READS)
    return elastic(strategy, on_peer_loss="wait") if is_elastic else strategy


def in_place(**changes):
    return scenario("sgd_in_place", plugins=[]) | changes


@pytest.mark.parametrize("world_size", [3, 65])
def test_updates_in_place_give_the_curve_and_the_records_of_each_step(world_size, tmp_path):
    sizes = {"world_size": world_size, "batch_size": 4, "max_steps": 6}
    run = psgdsim.run(in_place(**sizes), out=tmp_path / "own")
    built_in = psgdsim.run(in_place(**sizes, strategy={"kind": "all_reduce"}), out=tmp_path / "built in")
    assert curve(run)["train_loss"] == pytest.approx(curve(built_in)["train_loss"], rel=1e-5)
    assert run.steps["seen"].tolist() == run.steps["step"].tolist()


def test_gradient_tracking_equals_its_equations_and_writes_its_trace(tmp_path):
    settings = scenario("naive_tracking", world_size=4, max_steps=3)
    run = psgdsim.run(settings, out=tmp_path / "run")
    task = build(from_dict(settings)).task
    start, unravel = jax.flatten_util.ravel_pytree(task.init.function(0, None).params)
    ring = np.roll(np.eye(4), 1, axis=1)
    mixing, x, y, last = (ring + ring.T + np.eye(4)) / 3, np.tile(start, (4, 1)), 0, 0
    for step in (1, 2, 3):
        ids = [task.blocks(4).ids(step, rank) for rank in range(4)]
        _, gradients = task.gradients.function([unravel(np.float32(row)) for row in x], ids)
        g = np.stack([jax.flatten_util.ravel_pytree(each)[0] for each in gradients])
        y, last = y + g - last, g
        x, y = mixing @ (x - 0.2 * y), mixing @ y
    assert curve(run)["train_loss"] == pytest.approx(
        [task.evaluate(unravel(np.float32(x.mean(0))))["train_loss"]], rel=1e-6
    )
    assert json.loads((run.folder / "trace.json").read_text())["traceEvents"]


@pytest.mark.parametrize(
    ("kind", "reason"),
    [("naive_tracking", "reads whole arrays"), ("naive_scaffold", "reads whole arrays"), ("naive_ef21", "'compress'")],
)
def test_a_checkpoint_holds_no_old_arrays_and_the_run_resumes_to_the_same_bits_and_times(kind, reason, tmp_path):
    whole = psgdsim.run(scenario(kind), out=tmp_path / "whole")
    half, said = psgdsim.run(scenario(kind, max_steps=6, **SAVED), out=tmp_path / "half"), []
    resumed = psgdsim.resume(half.folder, overrides="max_steps=12", announce=said.append)
    assert any(reason in line and "computed from the start" in line for line in said)
    for key in ("params_sha256", "time_s", "bytes"):
        assert resumed.summary[key] == whole.summary[key]
    assert curve(resumed) == curve(whole)
    model_nbytes = 650 * 4
    assert (half.folder / "checkpoints/step-12.safetensors").stat().st_size < model_nbytes


def test_a_few_reads_of_whole_arrays_are_replayed(tmp_path):
    whole = psgdsim.run(scenario("naive_async"), out=tmp_path / "whole")
    half, said = psgdsim.run(scenario("naive_async", max_steps=3, **SAVED), out=tmp_path / "half"), []
    resumed = psgdsim.resume(half.folder, overrides="max_steps=12", announce=said.append)
    assert not any("computed from the start" in line for line in said)
    assert (curve(resumed), resumed.summary["time_s"]) == (curve(whole), whole.summary["time_s"])


@pytest.mark.parametrize("is_elastic", [False, True])
def test_a_crash_continues_with_the_arrays_as_they_were_saved(is_elastic, tmp_path):
    settings = in_place(strategy={"kind": "sgd_in_place", "is_elastic": is_elastic})
    run = psgdsim.run(settings | {"faults": [CRASH]} | ({} if is_elastic else SAVED), out=tmp_path / "crash")
    assert curve(run) == curve(psgdsim.run(settings, out=tmp_path / "calm"))
    assert run.summary["time_s"] > 1  # the crash has happened
    assert not any("was reset" in line for line in run.summary.get("remarks", []))


@pytest.mark.extra
def test_a_restart_returns_tensors_where_the_initial_state_has_them(tmp_path):
    pytest.importorskip("torch")
    run = psgdsim.run(scenario("naive_lion", faults=[CRASH], **SAVED), out=tmp_path / "crash")
    assert run.summary["restarts"][0]["after_step"] == 6
    assert curve(run) == curve(psgdsim.run(scenario("naive_lion"), out=tmp_path / "calm"))


# --- mistakes -----------------------------------------------------------------------------------------------------

MISTAKES = {
    "gradients of a dict": (lambda x: x, lambda x, _: [x], r"task\.gradients: expected a list of models; got a dict"),
    "gradients of a list": (lambda x: [[*x.values()]], lambda x, _: [x], r"task\.gradients: .*; got a list with 0"),
    "checkpoint of a dict": (lambda x: [x], lambda x, _: x, r"node\.checkpoint: expected a list of models"),
    "checkpoint of a list": (lambda x: [x], lambda x, _: [[*x.values()]], "the model to evaluate: expected parameters"),
    "unread value": (lambda x: [x], lambda _, loss: memoryview(loss), r"await node\.read\(value\) \(.*test_own_arrays"),
}


@register_strategy("mistaken")
def mistaken(how: str) -> Strategy:
    """Give the wrong thing to a kernel or to a checkpoint."""
    differentiated, evaluated, _ = MISTAKES[how]

    async def worker(node, task):
        x = await node.read((await node.compute(task.init, 0, None)).params)
        for step in task.steps():
            ids = task.blocks(node.world_size).ids(step, node.rank)
            losses, _ = await node.compute(task.gradients, differentiated(x), [ids])
            await node.checkpoint(step, evaluated(x, losses[0]))

    return Strategy(worker)


@pytest.mark.parametrize("how", MISTAKES)
def test_common_program_mistakes_get_errors_that_show_the_fix(how, tiny, tmp_path):
    with pytest.raises(ProgramError, match=MISTAKES[how][2]):
        psgdsim.run(tiny | {"strategy": {"kind": "mistaken", "how": how}}, out=tmp_path / "run")
