"""Baselines are what their names say: presets in sweeps, Flower's variants, and equal weights."""

from __future__ import annotations

import numpy as np
import pytest

import psgdsim
from psgdsim import scenario
from psgdsim.base.arrays import trees
from psgdsim.runs.sweeps.plan import plan
from psgdsim.runs.sweeps.row_warnings import row_warnings
from psgdsim.scenario.experiment import build
from psgdsim.strategies.federated.fedopt import fed_adam, fed_yogi


@pytest.mark.parametrize("preset", ["scaffold", "fedprox", "fedavgm", "fedadam", "flower_fedyogi"])
def test_the_kind_fedavg_drops_the_keys_of_a_preset_that_a_runs_scenario_has_expanded(preset, tiny):
    expanded = scenario.from_dict(tiny | {"strategy": {"kind": preset, "local_epochs": 2}})
    keys = scenario.read(expanded, ["strategy.kind=fedavg"]).strategy.parameters
    assert (keys["control_variates"], keys["proximal"], keys["server_optimizer"]) == (False, 0, None)
    assert keys["local_epochs"] == 2
    assert scenario.read(expanded, [f"strategy.kind={preset}"]).strategy == expanded.strategy


def test_a_row_that_is_named_after_a_kind_runs_that_method(tiny, tmp_path):
    written = tiny | {"strategy": {"kind": "fedavg", "control_variates": True}}
    jobs, _ = plan(written, {"strategy.kind": ["fedavg", "scaffold"]}, 1, "sim")
    assert [job.resolved.strategy.parameters["control_variates"] for job in jobs] == [False, True]
    assert row_warnings(jobs, tmp_path) == []


def test_rows_that_are_one_experiment_get_a_warning(tiny, tmp_path):
    jobs, _ = plan(tiny, {"strategy": ["scaffold", "{kind: fedavg, control_variates: true}"]}, 2, "sim")
    [same] = row_warnings(jobs, tmp_path)
    assert "are one experiment" in same


@pytest.mark.parametrize(
    ("strategy", "world_size", "num"),
    [
        ({"kind": "fedavg"}, 4, 4),
        ({"kind": "fedavg", "fraction_fit": 0.35}, 10, 4),
        ({"kind": "flower_fedavg", "fraction_fit": 0.35}, 10, 3),
        ({"kind": "flower_fedavg", "fraction_fit": 0.1}, 10, 2),
        ({"kind": "flower_fedavg", "fraction_fit": 0.1, "min_fit_clients": 4}, 10, 4),
        ({"kind": "flower_fedavg", "clients_per_round": 29}, 100, 29),
    ],
)
def test_the_number_of_clients_in_a_round(strategy, world_size, num, tiny):
    built = scenario.from_dict(tiny | {"strategy": strategy, "world_size": world_size}).strategy.build()
    assert built.steps.gradients_at_once(world_size) == num


@pytest.mark.parametrize("is_adam", [True, False])
def test_flowers_optimizers_follow_flowers_formulas(is_adam):
    transform = (fed_adam if is_adam else fed_yogi)(1.0, tau=1e-3, variant="flower").transform()
    updates = np.random.default_rng(0).normal(0, 0.01, (5, 3)).astype(np.float32)
    state, m, v = transform.init({"w": updates[0]}), 0, 0
    for number, update in enumerate(updates, 1):
        m = 0.9 * m + 0.1 * update
        v = 0.99 * v + 0.01 * update**2 if is_adam else v - 0.01 * update**2 * np.sign(v - update**2)
        factor = np.sqrt(1 - 0.99 ** (number + 1)) / (1 - 0.9 ** (number + 1)) if is_adam else 1
        step, state = transform.update({"w": -update}, state, {"w": update})
        np.testing.assert_allclose(step["w"], factor * m / (np.sqrt(v) + 1e-3), rtol=1e-5)


def test_equal_weights_give_the_plain_mean(tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    skewed = tiny | {"data": {"kind": "digits", "partition": {"kind": "quantity_skew", "alpha": 1.0}}, "max_steps": 2}

    def weights(**keys):
        strategy = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 1, **keys}
        return np.concatenate(
            [*map(np.ravel, psgdsim.run(skewed | {"strategy": strategy}, quiet=True).params.values())]
        )

    equal = weights(weighted=False)
    np.testing.assert_allclose(equal, weights(aggregation={"kind": "trimmed_mean", "faulty": 0}), atol=1e-7)
    assert np.abs(equal - weights()).max() > 1e-3


@pytest.mark.parametrize("strategy", [{"kind": "fedbuff", "buffer_size": 1}, {"kind": "fedasync", "mixing": 0.1}])
def test_a_weighted_asynchronous_update_counts_by_its_clients_samples(strategy, tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data = {"kind": "digits", "partition": {"kind": "quantity_skew", "alpha": 1.0}}
    model = {"kind": "softmax_regression", "weights": "zeros"}
    one_update = tiny | {"data": data, "model": model, "strategy": strategy | {"local_steps": 1}, "max_steps": 1}
    weighted = psgdsim.run(one_update, quiet=True)
    plain = psgdsim.run(one_update, overrides={"strategy.weighted": False}, quiet=True)
    blocks = build(plain.scenario).task.blocks(3)
    sizes = np.array([len(blocks.shard(client)) for client in range(3)])
    factor = sizes[int(plain.steps["rank"].min())] / sizes.mean()
    assert abs(factor - 1) > 0.05
    np.testing.assert_allclose(weighted.params["bias"], factor * plain.params["bias"], rtol=1e-5)


def test_any_models_parameters_become_one_vector_and_back(tiny):
    task = build(scenario.from_dict(tiny)).task
    params = task.init.function(0, None).params
    vector = task.to_vector.function(params)
    assert vector.shape == (64 * 8 + 8 + 8 * 10 + 10,)
    assert trees.digest(task.from_vector.function(np.asarray(vector, np.float64))) == trees.digest(params)
    with pytest.raises(psgdsim.errors.PsgdsimError, match=r"expected a vector of shape \(610,\); got \(3,\)"):
        task.from_vector.function(np.zeros(3))
    inputs, targets = task.samples(task.blocks(3).shard(1))
    assert len(inputs) == len(targets) == len(task.dataset.train_inputs) // 3
