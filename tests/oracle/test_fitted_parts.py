"""One momentum and one error feedback, against plain loops; parts that cannot be fitted are refused."""

from __future__ import annotations

import json
import re

import numpy as np
import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.scenario import dump, from_dict, loads, read
from psgdsim.scenario.experiment import build
from psgdsim.scenario.fitting.parts import check_fit, fitted
from psgdsim.sim.run import run_sim

TOP_K = {"kind": "top_k", "ratio": 0.5}
DGC = {"kind": "dgc", "ratio": 0.5}
MOMENTUM = {"kind": "momentum", "learning_rate": 0.1, "momentum": 0.5}
CURVATURE, STEPS = 0.7, 6
QUADRATIC = {"model": {"kind": "quadratic", "curvature": CURVATURE}, "data": "none", "max_steps": STEPS}


def feedback(codec):
    return {"kind": "error_feedback", "codec": codec}


def fit(**changes):
    scenario = from_dict(small_scenario(**changes))
    check_fit(scenario)
    return fitted(scenario)


def final_parameter(**changes):
    [model] = run_sim(build(from_dict(small_scenario(**QUADRATIC | changes)))).models
    return float(np.ravel(*model.values())[0])


def heavy_ball(*, nesterov=False):
    """Return the result of PyTorch's SGD with `MOMENTUM` on `QUADRATIC`."""
    weight, velocity = 1.0, 0.0
    for _ in range(STEPS):
        gradient = CURVATURE * weight
        velocity = 0.5 * velocity + gradient
        weight -= 0.1 * (gradient + 0.5 * velocity if nesterov else velocity)
    return weight


@pytest.mark.parametrize("strategy", ["all_reduce", "bidirectional"])
@pytest.mark.parametrize(
    ("codec", "nesterov"),
    [
        ({"kind": "dgc", "ratio": 1, "masking": False}, False),
        ({"kind": "momentum_correction", "codec": "identity"}, True),
        ({"kind": "worker_momentum", "codec": "identity"}, False),
    ],
)
def test_a_lossless_codec_with_momentum_makes_the_optimizers_steps(strategy, codec, nesterov):
    got = final_parameter(strategy=strategy, codec=codec, optimizer=MOMENTUM | {"nesterov": nesterov})
    assert got == pytest.approx(heavy_ball(nesterov=nesterov), rel=1e-5)


def test_weight_decay_keeps_its_minimum_beside_a_moved_momentum():
    model = {"kind": "quadratic", "curvature": 3.0, "optimum": 2.0}
    codec, optimizer = {"kind": "momentum_correction", "codec": "identity"}, MOMENTUM | {"weight_decay": 1.0}
    got = final_parameter(model=model, codec=codec, optimizer=optimizer, max_steps=50)
    assert got == pytest.approx(3.0 * 2.0 / (3.0 + 1.0), rel=1e-4)


@pytest.mark.parametrize(
    ("changes", "of_codec", "of_optimizer"),
    [
        ({"codec": DGC}, None, None),
        ({"codec": "fetch_sgd", "optimizer": MOMENTUM}, 0.5, None),
        ({"codec": DGC | {"momentum": 0}, "optimizer": MOMENTUM}, 0, 0.5),
        ({"codec": DGC, "optimizer": MOMENTUM, "strategy": "local_sgd"}, 0, 0.5),
        ({"codec": DGC, "strategy": "diloco"}, 0, None),
        ({"codec": DGC, "optimizer": MOMENTUM | {"kind": "signum"}}, 0.5, 0),
    ],
)
def test_one_part_has_the_momentum(changes, of_codec, of_optimizer):
    parts = fit(**changes)
    assert (parts.codec.parameters["momentum"], parts.optimizer.parameters.get("momentum")) == (of_codec, of_optimizer)


POWER_SGD = {"kind": "power_sgd", "error_feedback": True}
BARE_POWER_SGD = {"kind": "power_sgd", "error_feedback": False}


@pytest.mark.parametrize(
    ("strategy", "written", "meant"),
    [
        ("all_reduce", feedback(feedback(TOP_K)), feedback(TOP_K)),
        ("all_reduce", feedback(DGC), DGC),
        ("all_reduce", {"kind": "ef21", "codec": feedback(TOP_K)}, {"kind": "ef21", "codec": TOP_K}),
        ("lag", feedback(TOP_K), TOP_K),
        ("all_reduce", "power_sgd", POWER_SGD),
        ("all_reduce", BARE_POWER_SGD, BARE_POWER_SGD),
        ("all_reduce", feedback(POWER_SGD), feedback(BARE_POWER_SGD)),
        ("choco_sgd", "power_sgd", BARE_POWER_SGD),
    ],
)
def test_error_feedback_acts_once(strategy, written, meant):
    assert fit(strategy=strategy, codec=written).codec == from_dict(small_scenario(codec=meant)).codec


def test_a_downlink_gets_feedback_only_if_its_strategy_has_none():
    for kind, has_feedback in {"parameter_server": False, "bidirectional": True}.items():
        downlink = fit(strategy={"kind": kind, "downlink": "power_sgd"}).strategy.parameters["downlink"]
        assert downlink.parameters["error_feedback"] is has_feedback


def test_power_sgd_trains_as_inside_error_feedback():
    def digest(codec):
        return run_sim(build(from_dict(small_scenario(codec=codec)))).reports[0].digest

    assert digest("power_sgd") == digest(feedback(BARE_POWER_SGD))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"codec": DGC | {"momentum": 0.9}, "optimizer": MOMENTUM}, "that of optimizer.momentum (0.5)"),
        ({"codec": DGC, "optimizer": "adam"}, "optimizer.b1 (0.9); write `codec.momentum: 0`"),
        ({"codec": {"layers": {"*bias": DGC, "default": TOP_K}}, "optimizer": MOMENTUM}, "expected one momentum"),
        ({"codec": DGC | {"momentum": 0.5}, "strategy": "slow_mo"}, "strategy.slow_momentum (0.7)"),
        ({"codec": {"kind": "worker_momentum", "codec": DGC | {"momentum": 0.5}}}, "codec.codec: expected one"),
        ({"codec": DGC, "strategy": "choco_sgd"}, "without error feedback inside strategy 'choco_sgd'"),
        ({"codec": TOP_K, "strategy": "d_psgd"}, "got 'top_k', which damages the model"),
        ({"codec": feedback("scaled_sign"), "strategy": "sgp"}, "got 'scaled_sign'"),
        ({"codec": "int4", "strategy": "d_psgd"}, "got 'block_quantize'"),
        ({"codec": "qsgd", "strategy": "d_psgd"}, "write `strategy: choco_sgd`"),
        ({"strategy": {"kind": "fedavg", "drop_stragglers": True}}, "drop_stragglers has no effect without stragglers"),
        ({"strategy": {"kind": "fedavg", "selection": "round_robin"}}, "without a client_fraction below 1"),
    ],
)
def test_a_new_run_refuses_what_a_stored_one_may_have(changes, message, tmp_path):
    scenario = small_scenario(**changes)
    with pytest.raises(ScenarioError, match=re.escape(message)):
        psgdsim.run(scenario, out=tmp_path / "run")
    assert not (tmp_path / "run").exists()
    fitted(from_dict(scenario))


@pytest.mark.parametrize("codec", ["cast", "block_quantize", {"kind": "ef21", "codec": TOP_K}])
def test_gossip_takes_codecs_that_keep_the_parameters(codec, tmp_path):
    def loss(**changes):
        scenario = small_scenario(strategy="d_psgd", max_steps=30, evaluate={"every": None}, **changes)
        return psgdsim.run(scenario, out=tmp_path / str(len(changes))).summary["final"]["train_loss"]

    assert loss(codec=codec) == pytest.approx(loss(), rel=0.05)


def test_a_written_out_scenario_is_fitted_alike_and_as_the_user_wrote_it():
    scenario = from_dict(small_scenario(codec=feedback(DGC), optimizer=MOMENTUM))
    assert fitted(loads(dump(scenario))) == fitted(scenario) == fitted(fitted(scenario))
    assert fitted(read(scenario, ["codec=identity"])).optimizer == scenario.optimizer


def test_the_seeds_of_parts_follow_the_scenarios():
    graph = {"kind": "choco_sgd", "graph": "random_regular", "degree": 2}
    parts = fit(seed=7, world_size=6, strategy=graph, codec={"kind": "chain", "codecs": ["random_k", "cast"]})
    assert parts.strategy.parameters["graph_seed"] == parts.codec.parameters["codecs"][0].parameters["seed"] == 7
    assert fit(seed=7, codec={"kind": "count_sketch", "seed": 0}).codec.parameters["seed"] == 0


def test_a_run_from_before_power_sgd_had_feedback_keeps_its_codec(tmp_path):
    (tmp_path / "fingerprint.json").touch()
    for name, has_feedback in {"scenario.yaml": False, "own.yaml": True}.items():
        (tmp_path / name).write_text(json.dumps(small_scenario(codec={"kind": "power_sgd", "rank": 2})))
        assert fitted(read(tmp_path / name)).codec.parameters["error_feedback"] is has_feedback
