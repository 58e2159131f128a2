"""Warnings and notes about valid settings whose results are easily misread."""

from __future__ import annotations

import pytest
from builders.scenarios import sized_scenario, small_scenario, star

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.building.device_memory import worker_memory
from psgdsim.scenario.experiment import build
from psgdsim.scenario.refusals import check_new_experiment
from psgdsim.scenario.warnings.ring_latencies import emulated_chunk_warnings
from psgdsim.scenario.warnings.rules import warnings_after, warnings_before
from psgdsim.sim.run import run_sim
from psgdsim.strategies import Strategy, register_strategy

SKEWED = {"kind": "quantity_skew", "alpha": 5.0}


def said_before(job):
    return " ".join(warnings_before(build(scenario.read(job))))


def said_after(job, overrides=()):
    experiment = build(scenario.read(job, overrides))
    return " ".join(warnings_after(experiment, run_sim(experiment)))


@pytest.mark.parametrize(
    ("aggregation", "partition", "is_noted"),
    [("median", SKEWED, True), ("median", "iid", False), (None, SKEWED, False)],
)
def test_a_robust_rule_says_that_it_drops_the_weights(aggregation, partition, is_noted):
    strategy = {"kind": "fedavg", "client_fraction": 1.0, "aggregation": aggregation}
    job = small_scenario(strategy=strategy, data={"kind": "digits", "partition": partition})
    assert ("give the mean client_weights: equal" in " ".join(build(scenario.read(job)).lines())) == is_noted


@register_strategy("steps_by_hand_for_test")
def steps_by_hand() -> Strategy:
    """Read only the learning rate."""

    async def worker(node, task):
        node.record(rate=task.optimizer.learning_rate)

    return Strategy(worker)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({"weight_decay": 0.5}, "optimizer.weight_decay has no effect"),
        ({"weight_decay": 0.5, "clip_norm": 1.0}, "optimizer.weight_decay and optimizer.clip_norm have no effect"),
        ({"groups": [{"params": ["*"], "weight_decay": 0.1}]}, "optimizer.groups has no effect"),
    ],
)
def test_keys_of_sgd_that_a_strategy_bypasses_are_refused(keys, expected):
    job = small_scenario(strategy="steps_by_hand_for_test", optimizer={"kind": "sgd", "learning_rate": 0.1, **keys})
    with pytest.raises(ScenarioError, match=expected):
        check_new_experiment(build(scenario.read(job)))
    check_new_experiment(build(scenario.read(job | {"optimizer": {"kind": "sgd", "learning_rate": 0.1}})))


RING = sized_scenario(
    world_size=4, parameters=10**8, max_steps=1, topology=star("100 Gbit/s", "400 us"), network={"tcp": "nccl"},
    strategy={"kind": "all_reduce", "bucket_size": "25 MiB"},
)  # fmt: skip
RING["model"]["layers"] = 8


@pytest.mark.parametrize(
    ("overrides", "expected"),
    [
        ([], "add {channels: 2, chunk: 1 MiB}"),
        (["network.tcp=none", "strategy=fsdp"], "add {channels: 2, chunk: 1 MiB}"),
        (["network.tcp=gloo", "model.parameters=4000000", "topology.latency=100 us"], "add {chunk: 1 MiB}"),
        (["network.tcp=lv08"], "lv08 charges 13 latencies"),
        (["network.tcp=lv08", "strategy=parameter_server"], None),
        (["network.tcp=linux"], None),
        (["strategy=fsdp", "hosts.ranks_per_host=2", "topology.latency=100 us"], None),
        (["strategy.chunk=1 MiB"], None),
        (["topology.latency=5 us"], None),
        (["model.parameters=10000"], None),
        (["compute={kind: constant, time: 1 s}"], None),
    ],
)
def test_rings_warn_of_latencies_that_real_libraries_do_not_pay(overrides, expected):
    text = said_after(RING, overrides)
    assert (expected in text) if expected else not text


def test_only_an_emulation_warns_of_chunk():
    def codes(*overrides):
        return [line.code for line in emulated_chunk_warnings(scenario.read(small_scenario(), overrides))]

    assert codes("strategy.chunk=1 MiB", "real.emulate=user") == ["emulation-differs"]
    assert codes("strategy.chunk=1 MiB") == codes("real.emulate=user") == []


@pytest.mark.parametrize(
    ("strategy", "per_parameter"),
    [
        ("parameter_server", 4),
        ({"kind": "parameter_server", "sync": "ssp", "staleness_bound": 1, "cached_reads": True}, 16),
        ("all_reduce", 16),
    ],
)
def test_a_worker_holds_no_optimizer_if_the_server_applies_the_updates(strategy, per_parameter):
    model = {"kind": "sized", "parameters": 1000, "dtype": "bfloat16"}
    experiment = build(scenario.read(sized_scenario(model=model, strategy=strategy, without=["optimizer"])))
    assert worker_memory(experiment.scenario, experiment.task).total == 1000 * per_parameter
