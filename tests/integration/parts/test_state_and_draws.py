"""A user's part of any family, with Python state or a global generator, runs as written or is refused."""

from __future__ import annotations

import itertools
import random
import threading
import time
from dataclasses import replace

import jax
import numpy as np
import optax
import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim import codecs, data, models, strategies, topologies
from psgdsim.base.randomness.factory_rng import seeded_if_imported
from psgdsim.base.user_code.purity import find_impurity
from psgdsim.compute_times import ComputeTime
from psgdsim.errors import PsgdsimError
from psgdsim.metrics import Metric
from psgdsim.optimizers import LearningRateSchedule, Optimizer
from psgdsim.scenario.disturbances import change_kinds, fault_kinds
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.strategies import Aggregation, Attack, ClientSelection, Postprocessor
from psgdsim.strategies.delay_compensation import DelayCompensation

MINE = {"kind": "a_part_with_state"}
FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 1}
BASE = small_scenario(
    "state", world_size=3, max_steps=4,
    model={"kind": "softmax_regression", "weights": "zeros"}, strategy=FEDAVG,
    topology={"kind": "star", "bandwidth": "10 Mbit/s", "latency": "1 ms"},
    compute={"kind": "constant", "time": "10 ms"}, evaluate={"every": None, "max_rows": 32},
)  # fmt: skip
calls = 0


def draw():
    return float(np.random.rand() + random.random()) / 2


def count():
    global calls  # noqa: PLW0603 - the state that outlives a run
    calls += 1
    return calls % 7 / 7


def _model(number):
    plain = models.softmax_regression()
    return replace(plain, apply=lambda params, inputs: number() * plain.apply(params, inputs), stages=())


def _dataset(number):
    def load(_seed):
        inputs, targets = np.full((40, 2), number(), np.float32), np.arange(40, dtype=np.int32) % 2
        return data.Dataset(inputs, targets, inputs, targets, num_outputs=2)

    return data.DatasetPart(load)


def _scaled(number, tree):
    return jax.tree.map(lambda leaf: number() * leaf, tree)


def _optimizer(number):
    transform = optax.stateless(lambda gradient, _params: _scaled(number, gradient))
    return Optimizer(0.1, lambda: transform)


def _strategy(number):
    plain = strategies.all_reduce()

    async def worker(node, task):
        await node.sleep(number())
        await plain.worker(node, task)

    return strategies.Strategy(worker)


def _topology(number):
    star = topologies.star(1e7, 1e-3)
    return replace(star, build=lambda hosts: topologies.star(1e7, number()).build(hosts), build_with_servers=None)


def _matrix(number, world_size):
    return np.eye(world_size) + np.roll(np.eye(world_size), 1, 0) * number()


def _fedavg(**keys):
    return {"strategy": FEDAVG | keys}


# By family: a part that calls `number()`, its keys in a scenario, and the advice if a draw, or a count, is refused.
PARTS = {
    "models": (_model, {"model": MINE}, "noisy_apply", "stateful_apply"),
    "datasets": (_dataset, {"data": MINE}, None, "from the arguments alone"),
    "partitions": (
        lambda number: data.Partition(
            lambda rows, num, _: np.array_split(np.roll(range(len(rows)), int(99 * number())), num)
        ),
        {"data": {"kind": "digits", "partition": MINE}},
        None,
        "from the arguments alone",
    ),
    "strategies": (_strategy, {"strategy": MINE}, None, "warning"),
    "delay_compensations": (
        lambda number: DelayCompensation(
            lambda _: (), lambda gradient, _now, _read, state: (_scaled(number, gradient), state)
        ),
        {"strategy": {"kind": "parameter_server", "sync": "async", "delay_compensation": MINE}},
        "keep a key in the state",
        r"DelayCompensation\(init, correct\)",
    ),
    "aggregations": (
        lambda number: Aggregation(lambda updates: number() * np.median(updates, axis=0)),
        _fedavg(aggregation=MINE),
        None,
        "self.velocity",
    ),
    "client_selections": (
        lambda number: ClientSelection(lambda *_: [int(3 * number())]),
        _fedavg(selection=MINE),
        None,
        "candidates.state",
    ),
    "codes": (
        _matrix,
        {"strategy": {"kind": "gradient_coding", "stragglers": 1, "code": MINE}},
        "argument `rng`",
        "different matrices",
    ),
    "assignments": (
        _matrix,
        {"strategy": {"kind": "coded_shuffle", "redundancy": 2, "code": "linear", "assignment": MINE}},
        "different matrices",
        "different matrices",
    ),
    "codecs": (
        lambda number: codecs.stateless(lambda update, _key: _scaled(number, update), lambda payload, _like: payload),
        {"codec": MINE},
        "encode's key",
        r"Codec\(init, encode, decode\)",
    ),
    "optimizers": (_optimizer, {"optimizer": MINE}, "keep a key in the state", "as optax does"),
    "schedules": (
        lambda number: LearningRateSchedule(lambda _step: number()),
        {"optimizer": BASE["optimizer"] | {"schedule": MINE}},
        "jax.random",
        "from its argument",
    ),
    "topologies": (_topology, {"topology": MINE}, None, "from the arguments alone"),
    "compute": (
        lambda number: ComputeTime(lambda *_: lambda _now, _load: number(), 0.5),
        {"compute": MINE},
        None,
        "a variable of start",
    ),
    "changes": (
        lambda number: change_kinds.bandwidth_trace(rows=((0.0, "*", 1e5 + 1e6 * number()),)),
        {"changes": [MINE]},
        None,
        "from the arguments alone",
    ),
    "faults": (
        lambda number: fault_kinds.slow(2 + number(), rank=0, at_step=1),
        {"faults": [MINE]},
        None,
        "from the arguments alone",
    ),
    "attacks": (
        lambda number: Attack(lambda honest, _num: -number() * honest[0]),
        {"faults": [{"kind": "byzantine", "ranks": [0], "attack": MINE}]},
        None,
        "self.velocity",
    ),
    "metrics": (
        lambda number: Metric(lambda *_: number()),
        {"evaluate": BASE["evaluate"] | {"metrics": [MINE]}},
        None,
        "from the arguments alone",
    ),
}


@pytest.fixture
def run_with(tmp_path, monkeypatch):
    """Register a factory for the test; return a function that runs it, and returns the results that must repeat."""
    monkeypatch.chdir(tmp_path)
    registered, numbers = [], itertools.count()

    def register(family, factory, keys):
        registry = FAMILIES[family]
        registry.register(MINE["kind"])(factory)
        registered.append(registry)
        return lambda **more: psgdsim.run(BASE | keys | more, out=f"run{next(numbers)}", quiet=True, reuse=False)

    yield register
    for registry in registered:
        registry.unregister(MINE["kind"])


def _factory(family, number):
    make = PARTS[family][0]
    return (lambda world_size: make(number, world_size)) if FAMILIES[family].supplied else lambda: make(number)


def results(run):
    return run.summary["params_sha256"], run.summary["time_s"], run.summary["final"]


def test_every_family_has_a_row():
    assert PARTS.keys() == FAMILIES.keys()


@pytest.mark.parametrize("family", PARTS)
def test_a_global_generator_is_seeded_and_resumed_or_refused(family, run_with):
    _, keys, advice, _ = PARTS[family]
    if advice is not None:
        with pytest.raises(PsgdsimError, match=advice):
            run_with(family, _factory(family, draw), keys)()
        return
    run = run_with(family, _factory(family, draw), keys)
    before = np.random.get_state()[1].tobytes(), random.getstate()
    whole = results(run())
    assert (np.random.get_state()[1].tobytes(), random.getstate()) == before
    draw()
    half = run(max_steps=2, checkpoint={"every": "1 step"})
    assert results(psgdsim.resume(half.folder, overrides={"max_steps": 4}, quiet=True)) == whole
    assert results(run(seed=1)) != whole


@pytest.mark.parametrize("family", PARTS)
def test_state_that_would_outlive_the_run_is_refused_with_the_line_to_write(family, run_with):
    _, keys, _, advice = PARTS[family]
    run = run_with(family, _factory(family, count), keys)
    if advice == "warning":  # a program's variables mean what they say; only the modes differ
        assert "shared-variable" in run().summary["remark_codes"]
        return
    with pytest.raises(PsgdsimError, match=advice):
        run()


@pytest.mark.parametrize(("number", "advice"), [(draw, "context.key"), (count, "context.step")])
def test_a_postprocessor_is_refused_too(number, advice, run_with):
    hook = Postprocessor("noise", lambda update, _context: _scaled(number, update))
    with pytest.raises(PsgdsimError, match=advice):
        run_with("strategies", lambda: strategies.postprocessed(strategies.all_reduce(), hook), {"strategy": MINE})()


@pytest.mark.parametrize("aggregation", ["plain", "in place", "inside bucketing"])
def test_an_aggregation_keeps_its_momentum(aggregation, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rule = {"kind": "a_momentum", "is_in_place": aggregation == "in place"}
    rule = {"kind": "bucketing", "then": rule} if aggregation == "inside bucketing" else rule
    scenario = (
        BASE | _fedavg(aggregation=rule) | {"checkpoint": {"every": "1 step"}, "plugins": ["own_parts.stateful_parts"]}
    )
    half = psgdsim.run(scenario, overrides={"max_steps": 2}, quiet=True)
    run = psgdsim.resume(half.folder, overrides={"max_steps": 5}, quiet=True)
    for array in run.params.values():
        np.testing.assert_allclose(array, 0.01 * (1 + 1.9 + 2.71 + 3.439 + 4.0951), rtol=1e-6)


def least_used(counts, candidates):
    rank = min(candidates.ranks, key=lambda rank: counts.get(rank, 0))
    counts[rank] = counts.get(rank, 0) + 1
    return [rank]


def test_a_selection_with_state_in_its_factory_runs_until_a_checkpoint_would_lose_it(run_with):
    def factory():
        counts = {}
        return ClientSelection(lambda candidates, *_: least_used(counts, candidates))

    run = run_with("client_selections", factory, _fedavg(selection=MINE))
    steps = run(max_steps=5).steps
    assert sorted(steps["rank"][steps["rank"] < 3].tolist()) == [0, 0, 1, 1, 2]
    with pytest.raises(PsgdsimError, match=r"a checkpoint does not save.*candidates\.state"):
        run(checkpoint={"every": "1 step"})


@pytest.mark.parametrize("mode", ["sim", pytest.param("real", marks=pytest.mark.real)])
def test_the_states_of_a_selection_and_an_attack_are_resumed(mode, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    faults = [{"kind": "byzantine", "ranks": [0], "attack": "a_growing_noise"}]
    scenario = BASE | {"checkpoint": {"every": "1 step"}, "plugins": ["own_parts.stateful_parts"], "faults": faults}
    whole = psgdsim.run(scenario | _fedavg(selection="round_robin", client_fraction=0.67), quiet=True)
    half = psgdsim.run(scenario | _fedavg(selection="a_turn"), mode=mode, overrides={"max_steps": 2}, quiet=True)
    resumed = psgdsim.resume(half.folder, overrides={"max_steps": 4}, quiet=True)
    assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]


_OWN_GENERATOR = np.random.default_rng(0)


def test_a_generator_of_the_module_gives_every_run_the_same_data(run_with):
    run = run_with("datasets", lambda: _dataset(_OWN_GENERATOR.random), {"data": MINE})
    assert results(run()) == results(run())


def _plain_mean(is_encoding):
    async def worker(node, task):
        state, blocks = await node.compute(task.init, 0, None), task.blocks(3)
        encoder = await node.compute(task.init_codec, state.params)
        for step in task.steps():
            _, [update] = await node.compute(task.gradients, [state.params], [blocks.ids(step, node.rank)])
            if is_encoding:
                update, encoder = await node.compute(task.encode, update, encoder, node.rank, step)
            updates = await psgdsim.collectives.all_gather(node, update, tag=f"all {step}")
            state = await node.compute(task.apply, state, await node.compute(task.weighted_sum, [1 / 3] * 3, updates))
            await node.checkpoint(step, [state.params])

    return strategies.Strategy(worker)


@pytest.mark.parametrize("is_encoding", [False, True])
def test_a_byzantine_fault_acts_or_is_an_error(is_encoding, run_with):
    faults = [{"kind": "byzantine", "ranks": [0, 1], "factor": -5}, {"kind": "byzantine", "ranks": [0], "factor": 2}]
    run = run_with("strategies", lambda: _plain_mean(is_encoding), {"strategy": MINE, "faults": faults})
    if is_encoding:
        assert run().summary["final"]["test_loss"] > np.log(10)
    else:
        with pytest.raises(PsgdsimError, match=r"byzantine workers were honest.*node\.compute\(task\.encode"):
            run()


def test_a_postprocessor_that_is_never_applied_is_an_error(run_with):
    hook = strategies.Postprocessor("nothing", lambda update, _context: update)
    run = run_with("strategies", lambda: strategies.postprocessed(_plain_mean(False), hook), {"strategy": MINE})
    with pytest.raises(PsgdsimError, match="the postprocessor had no effect"):
        run()


@pytest.mark.parametrize(("at_step", "is_idle"), [(4, False), (5, True)])
def test_a_byzantine_fault_after_the_last_step_gets_a_warning(at_step, is_idle, tmp_path):
    faults = [{"kind": "byzantine", "ranks": [0], "at_step": at_step}]
    summary = psgdsim.run(BASE | {"faults": faults}, out=tmp_path / "run", quiet=True).summary
    assert ("late-events" in summary.get("remark_codes", ())) == is_idle


def test_the_draws_of_another_thread_are_not_blamed_on_a_pure_function():
    has_seeded, calls = threading.Event(), itertools.count()

    def train():
        with seeded_if_imported(0, "a client's step"):
            has_seeded.set()
            time.sleep(0.1)

    def behaviour():
        if next(calls) == 1:
            client.start()
            has_seeded.wait()

    client = threading.Thread(target=train)
    assert find_impurity(lambda: None, behaviour) is None
    client.join()
