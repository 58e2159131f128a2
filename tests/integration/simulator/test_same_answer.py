"""Shortcuts, defaults and combinations of parts give the answer of the plain way, or `check` refuses them."""

from __future__ import annotations

import json
from contextlib import nullcontext
from dataclasses import replace

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.cli import main
from psgdsim.codecs.sparse_packing import num_kept
from psgdsim.core import optimizers
from psgdsim.models.layers import classifier
from psgdsim.runs import dry_run
from psgdsim.scenario import dump, from_dict
from psgdsim.scenario.catalogue import catalogue_rows
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.strategies.federated.fedopt import fed_adam
from psgdsim.strategies.federated.server import RoundSettings

BOWL = {"model": {"kind": "quadratic", "dim": 40, "noise": 0.1}, "data": {"kind": "none", "num_samples": 64}}
SIZED = {"model": {"kind": "sized", "parameters": 1000}, "data": {"kind": "none"}}
TOP_K = {"kind": "top_k", "ratio": 0.1}


def _outcome(scenario):
    outcome = run_sim(build(from_dict(scenario)))
    assert outcome.error is None
    return outcome


@pytest.mark.parametrize(
    "kind", ["all_reduce", "local_sgd", "diloco", "slow_mo", "bmuf", "des_loc", "streaming_diloco"]
)
@pytest.mark.parametrize(("codec", "algorithm"), [("top_k", "broadcast"), ("sign", "broadcast"), ("cast", "ring")])
def test_the_default_algorithm_follows_the_codec(tiny, kind, codec, algorithm):
    scenario = from_dict(tiny | {"strategy": {"kind": kind}, "codec": {"kind": codec}})
    assert scenario.strategy.parameters["algorithm"] == algorithm
    assert f"algorithm: {algorithm}" in dump(scenario)


def test_a_preset_takes_a_sparse_codec(tiny):
    preset = _outcome(tiny | BOWL | {"strategy": {"kind": "pa"}, "codec": TOP_K})
    spelled = {"kind": "local_sgd", "period": 1, "algorithm": "broadcast"}
    assert preset.reports[0].digest == _outcome(tiny | BOWL | {"strategy": spelled, "codec": TOP_K}).reports[0].digest


CROWDING = [
    {"strategy": {"kind": "marina"}, "codec": TOP_K},
    {"strategy": {"kind": "one_bit_adam", "warmup_steps": 3}},
    {"strategy": {"kind": "diloco", "period": 2, "replicas": 2}},
    {"strategy": {"kind": "sparta", "period": 2, "algorithm": "broadcast"}},
]


@pytest.mark.parametrize("changes", CROWDING, ids=lambda changes: changes["strategy"]["kind"])
@pytest.mark.parametrize("saved_at", [2, 4])
def test_the_ring_shortcut_falls_back_also_in_a_resumed_run(tiny, tmp_path, changes, saved_at):
    scenario = tiny | BOWL | changes | {"world_size": 4, "max_steps": 6, "execution": "exact"}
    full = psgdsim.run(scenario | {"trace": "full"}, out=tmp_path / "full").summary
    first = {"trace": "steps", "max_steps": saved_at, "checkpoint": {"every": "2 steps"}}
    psgdsim.run(scenario | first, out=tmp_path / "steps")
    resumed = psgdsim.resume(tmp_path / "steps", overrides="max_steps=6").summary
    assert (resumed["params_sha256"], resumed["bytes"]) == (full["params_sha256"], full["bytes"])
    assert resumed["time_s"] == pytest.approx(full["time_s"])


@pytest.mark.parametrize("codec", [{"kind": "dgc", "warmup_steps": 8}, {"kind": "dgc", "index_coding": "rice"}])
def test_a_codec_that_packs_on_the_host_resumes_with_its_state(tiny, tmp_path, codec):
    scenario = tiny | BOWL | {"strategy": {"kind": "all_reduce"}, "codec": codec, "checkpoint": {"every": "4 steps"}}
    unbroken = psgdsim.run(scenario | {"max_steps": 6}, out=tmp_path / "unbroken").summary
    psgdsim.run(scenario, out=tmp_path / "run")
    assert (
        psgdsim.resume(tmp_path / "run", overrides="max_steps=6").summary["params_sha256"] == unbroken["params_sha256"]
    )


@pytest.mark.parametrize(
    ("parts", "whole"),
    [
        ({"kind": "all_reduce", "bucket_size": "100 B"}, {"kind": "all_reduce"}),
        ({"kind": "streaming_diloco", "period": 4, "fragments": 1}, None),
    ],
)
def test_a_byzantine_worker_acts_on_every_part_of_an_update(tiny, parts, whole):
    def train(strategy, faults):
        return jax.tree.leaves(_outcome(tiny | {"strategy": strategy, "faults": faults}).models)[0]

    fault = [{"kind": "byzantine", "ranks": [1], "factor": -5}]
    assert not np.allclose(train(parts, fault), train(parts, []), atol=1e-3)
    if whole is not None:
        np.testing.assert_allclose(train(parts, fault), train(whole, fault), atol=1e-6)


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "all_reduce"},
        {"kind": "parameter_server", "sync": "async"},
        {"kind": "fedavg", "local_epochs": 1},
        {"kind": "marina"},
    ],
    ids=lambda strategy: strategy["kind"],
)
def test_dropout_draws_anew_when_a_batch_comes_again(tiny, strategy):
    scenario = tiny | {
        "world_size": 1,
        "batch_size": 1,
        "max_steps": 6,
        "model": {"kind": "mlp", "hidden": [32], "dropout": 0.5},
        "data": {"kind": "synthetic_classification", "num_samples": 1},
        "optimizer": {"kind": "sgd", "learning_rate": 1e-20},
        "strategy": strategy,
    }
    assert len({row["loss"] for row in _outcome(scenario).reports[0].rows[:6]}) == 6


def test_dropout_depends_on_the_seed(tiny):
    noisy = tiny | {"model": {"kind": "mlp", "hidden": [8], "dropout": 0.5}}
    assert build(from_dict(noisy)).task.draws(1) != build(from_dict(noisy | {"seed": 2})).task.draws(1)
    assert build(from_dict(tiny)).task.draws(1) == ()


@pytest.mark.parametrize(
    "optimizer",
    [optimizers.adam(), optimizers.adamw(), optimizers.lamb(), optimizers.lion(), optimizers.muon(), fed_adam(0.1)],
)
def test_moments_of_a_bfloat16_model_are_those_of_float32(optimizer):
    def state_after_a_step(dtype):
        transform, ones = optimizer.transform(), {"bias": jnp.ones(3, dtype)}
        return jax.tree.leaves(transform.update(ones, transform.init(ones), ones)[1])

    for half, full in zip(state_after_a_step("bfloat16"), state_after_a_step("float32"), strict=True):
        assert (half.dtype, half.tolist()) == (full.dtype, full.tolist())


@pytest.mark.parametrize("size", [3, 49, 7850, 101_770])
def test_a_ratio_of_k_over_d_keeps_k(size):
    counts = range(1, min(size, 500) + 1)
    assert [num_kept(k / size, size) for k in counts] == list(counts)


def test_a_quorum_is_the_share_that_was_written():
    for percent in range(1, 101):
        rounds = RoundSettings(
            percent / 100, None, None, None, has_controls=False, selection=None, drops_stragglers=False
        )
        assert [rounds.num_needed(n) for n in range(1, 101)] == [-(-percent * n // 100) for n in range(1, 101)]


@pytest.mark.parametrize("kind", ["all_reduce", "parameter_server", "d_psgd", "fedavg"])
@pytest.mark.parametrize("on_nonfinite", [None, "skip"])
def test_without_a_codec_no_time_is_spent_on_one(tiny, kind, on_nonfinite):
    scenario = tiny | SIZED | {"strategy": {"kind": kind}, "on_nonfinite": on_nonfinite, "max_steps": 1}
    scenario["data"] = {"kind": "none", "num_samples": 24}
    assert _outcome(scenario | {"codec_rate": "1 kB/s"}).time == _outcome(scenario).time


def test_decoding_takes_as_long_with_error_feedback(tiny):
    def seconds(codec, world_size):
        changes = {"strategy": {"kind": "all_reduce"}, "codec": codec, "codec_rate": "1 MB/s", "world_size": world_size}
        return _outcome(tiny | SIZED | changes).reports[0].seconds["encode"]

    feedback = {"kind": "error_feedback", "codec": TOP_K}
    assert seconds(feedback, 3) - seconds(feedback, 2) == pytest.approx(seconds(TOP_K, 3) - seconds(TOP_K, 2))


REFUSED = {
    "with drop_last, expected at most": {"batch_size": 1000, "strategy": {"kind": "fedbuff", "drop_last": True}},
    "'lag' reads them": SIZED | {"strategy": {"kind": "lag"}},
    "'laq' reads them": SIZED | {"strategy": {"kind": "laq"}},
    "a model that classifies": SIZED | {"target_accuracy": 0.9},
    "has 1437 to train on": {"batch_size": 1000},
    "strategy.accumulation: expected at most": {"strategy": {"kind": "all_reduce", "accumulation": 9}},
    "strategy.servers: expected at most one per parameter": BOWL | {"strategy": {"kind": "ssgd", "servers": 41}},
    "the data has numbers to predict": {"data": {"kind": "synthetic_linear"}},
    "needs rows of tokens": {"model": {"kind": "transformer"}},
    "no array matches 'head'": {"optimizer": {"kind": "muon", "adam_for": ["head"]}},
    "network: expected neither model: fifo": {
        "strategy": {"kind": "all_reduce", "chunk": "1 MiB"},
        "network": {"model": "fifo"},
    },
}


@pytest.mark.parametrize("message", REFUSED)
def test_check_refuses_what_run_refuses(tiny, tmp_path, capsys, message):
    file = tmp_path / "scenario.yaml"
    file.write_text(json.dumps(tiny | REFUSED[message]))
    with pytest.raises(SystemExit) as ended:
        main(["check", str(file)])
    assert (ended.value.code, message in capsys.readouterr().err) == (ScenarioError.exit_code, True)
    with pytest.raises(psgdsim.errors.PsgdsimError, match=message):
        psgdsim.run(file, out=tmp_path / "run")


def test_check_loads_no_data_where_the_file_decides(tiny):
    assert not dry_run.is_needed(from_dict(tiny))


LIKELY_CAUSES = {
    "demo moves every parameter": {"strategy": {"kind": "demo"}, "optimizer": {"kind": "sgd", "learning_rate": 3.0}},
    "to the parameters themselves": {
        "strategy": {"kind": "d_psgd"},
        "codec": {"kind": "ef21", "codec": {"kind": "top_k", "ratio": 0.002}},
    },
    "(1e-06) is too low": {"optimizer": {"kind": "sgd", "learning_rate": 1e-6}},
    "rose from": BOWL | {"optimizer": {"kind": "sgd", "learning_rate": 2.2}},
    "the byzantine workers": {"faults": [{"kind": "byzantine", "ranks": [0, 1]}]},
}


@pytest.mark.parametrize("cause", LIKELY_CAUSES)
def test_a_run_that_does_not_learn_names_the_likely_cause(tiny, tmp_path, cause):
    summary = psgdsim.run(tiny | {"max_steps": 30} | LIKELY_CAUSES[cause], out=tmp_path / "run").summary
    [warning] = [line for line in summary["remarks"] if "likely cause" in line]
    assert cause in warning


def test_a_run_that_learns_gets_no_warning(tiny, tmp_path):
    assert "remarks" not in psgdsim.run(tiny | {"max_steps": 30}, out=tmp_path / "run").summary


@pytest.mark.parametrize(("has_positions", "batch_size"), [(False, 1), (False, 2), (True, 1)])
def test_batch_normalisation_of_one_value_is_refused(tiny, tmp_path, has_positions, batch_size):
    def init(key, _shape, _num_outputs):
        return {"weight": jax.random.normal(key, (8, 10)), "state": {"mean": jax.numpy.zeros(10)}}

    def train(params, inputs, _key=None):
        rows = inputs.reshape(-1, 8, 8) @ params["weight"]
        rows = rows if has_positions else rows[:, 3:4]
        return jax.nn.relu(rows - rows.mean((0, 1))).mean(1), {"mean": rows.mean((0, 1))}

    model = replace(classifier(init, lambda *arguments: train(*arguments)[0]), stateful_apply=train)
    scenario = {key: value for key, value in tiny.items() if key != "model"} | {"batch_size": batch_size}
    is_refused = batch_size == 1 and not has_positions
    with pytest.raises(ScenarioError, match="write `batch_size: 2`") if is_refused else nullcontext():
        psgdsim.run(scenario, model=model, out=tmp_path / "run")


@pytest.mark.parametrize(("key", "family"), [("data", "datasets"), ("model", "models"), ("strategy", "strategies")])
def test_list_takes_the_keys_of_a_scenario(key, family):
    assert catalogue_rows([key]) == catalogue_rows([family])


@pytest.mark.parametrize("strategy", [{"kind": "async_diloco", "period": 2}, {"kind": "asgd"}, {"kind": "easgd"}])
def test_the_time_of_a_run_is_that_of_its_final_model(tiny, strategy):
    straggler = [{"kind": "slow", "rank": 1, "at": "0 s", "factor": 20}]
    outcome = _outcome(tiny | BOWL | {"strategy": strategy, "faults": straggler})
    assert outcome.time == outcome.evals[-1]["time"]


def test_a_bfloat16_sum_of_many_workers_is_named_as_the_cause(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr("psgdsim.scenario.warnings.learning.MANY_SUMMANDS", 4)  # 64 ranks take a minute
    changes = {"world_size": 4, "batch_size": 1, "max_steps": 30, "codec": {"kind": "cast"}}
    stalled = {"optimizer": {"kind": "sgd", "learning_rate": 1e-6}, "model": {"kind": "softmax_regression"}}
    summary = psgdsim.run(tiny | changes | stalled, out=tmp_path / "run").summary
    assert any("a sum over 4 workers in bfloat16" in line for line in summary["remarks"])


@pytest.mark.parametrize("stop_rule", [{}, {"max_time": "1 s"}])
def test_run_fails_with_no_rank_left_when_all_ranks_crash(tiny, tmp_path, stop_rule):
    crashes = [{"kind": "crash", "rank": rank, "at": "1 ms"} for rank in range(3)]
    with pytest.raises(psgdsim.errors.RankFailed, match="no rank is left"):
        psgdsim.run(tiny | BOWL | stop_rule | {"faults": crashes}, out=tmp_path / "run")
