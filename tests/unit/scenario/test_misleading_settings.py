"""Warnings and notes about valid settings whose results are easily misread."""

from __future__ import annotations

import pytest
from builders.scenarios import sized_scenario, small_scenario, star

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.runs.preflight import make_workload
from psgdsim.scenario.building.device_memory import worker_memory
from psgdsim.scenario.experiment import build
from psgdsim.scenario.refusals import check_new_experiment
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


def test_lv08_is_refused_for_collectives():
    job = sized_scenario(topology=star("100 Gbit/s", "400 us"), network={"tcp": "lv08"})
    with pytest.raises(ScenarioError, match="got lv08, which charges 13 latencies"):
        check_new_experiment(build(scenario.read(job)))
    check_new_experiment(build(scenario.read(job, ["strategy=parameter_server"])))


def test_only_an_emulation_warns_of_chunk():
    def codes(*overrides):
        workload = make_workload(scenario.read(small_scenario(), overrides), "real")
        return [line.code for line in workload.mode_warnings()]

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
