"""The state of a model against running means by hand; precisions; modules of libraries, where they are installed."""

from __future__ import annotations

import warnings
from dataclasses import replace

import jax
import numpy as np
import pytest
from own_parts import library_models  # noqa: F401 - registers the model

import psgdsim
from psgdsim import models
from psgdsim.base.errors import ScenarioError
from psgdsim.cli.verify.checks import compare
from psgdsim.models import from_flax
from psgdsim.models.layers import cross_entropy
from psgdsim.models.plain import plain
from psgdsim.scenario import from_dict
from psgdsim.scenario.building.state_scoring import with_state_scoring
from psgdsim.scenario.experiment import build

DATA = {"kind": "synthetic_classification", "num_features": 4, "num_samples": 96}
SOURCE = "a loop over the batches"


def running_mean(scenario, mean):
    """The rule is linear, so it does not matter how often workers average."""
    task = build(from_dict(scenario)).task
    for step in task.steps():
        ids = np.concatenate([task.blocks(3).ids(step, block) for block in range(3)])
        mean = 0.9 * mean + 0.1 * task.dataset.train_inputs[ids].mean(axis=0, dtype=float)
    return mean


WAYS = {
    "as one gradient": {"execution": "batched"},
    "on a server": {"strategy": {"kind": "parameter_server"}},
    "local between rounds": {"strategy": {"kind": "local_sgd", "period": 2}},
    "past an outer momentum": {"strategy": {"kind": "diloco", "period": 2}},
    "past a block momentum": {"strategy": {"kind": "bmuf", "period": 2, "nesterov": True}},
}


@pytest.mark.parametrize("way", WAYS)
def test_a_shared_state_goes_past_the_optimizer(way, tiny, tmp_path, row):
    optimizer = {"kind": "adamw", "weight_decay": 0.5, "clip_norm": 0.01}
    scenario = {**tiny, "model": {"kind": "centred_for_test"}, "data": DATA, "optimizer": optimizer, **WAYS[way]}
    off = np.abs(psgdsim.run(scenario, out=tmp_path).params["state"] - running_mean(scenario, 5)).max()
    row(compare(f"running mean, {way}: largest difference", 0, off, SOURCE, 2e-6))


def test_a_recomputed_state_is_not_sent_and_is_that_of_the_data(tiny):
    task = build(from_dict({**tiny, "model": {"kind": "centred_for_test", "state": "recomputed"}, "data": DATA})).task
    params, rows = task.init.function(0, None).params, task.dataset.train_inputs
    assert list(params) == ["weight"]
    expected = jax.jit(cross_entropy)((rows - rows.mean(0)) @ params["weight"], task.dataset.train_targets)
    assert task.evaluate(params)["train_loss"] == pytest.approx(np.mean(expected), rel=0.02)


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"codec": {"kind": "terngrad"}}, "codec 'terngrad' would distort it"),
        ({"strategy": {"kind": "parameter_server", "servers": 2}}, "cannot tell it from the parameters"),
        ({"optimizer": {"kind": "schedule_free"}}, "not that of the average"),
        ({"model": {"kind": "centred_for_test", "state": "shard"}}, "did you mean 'shared'"),
    ],
)
def test_settings_that_would_distort_shared_state_are_refused(changes, error, tiny):
    with pytest.raises(ScenarioError, match=error):
        from_dict({**tiny, "model": {"kind": "centred_for_test", "state": "shared"}, **changes})


@pytest.mark.parametrize(
    ("state", "changes", "is_sent"),
    [
        ("auto", {}, True),
        ("auto", {"strategy": {"kind": "asgd"}}, False),
        ("auto", {"strategy": {"kind": "fedavg", "proximal": 0.1}}, False),
        ("auto", {"codec": {"kind": "terngrad"}}, False),
        ("auto", {"optimizer": {"kind": "schedule_free"}}, False),
        ("auto", {"strategy": {"kind": "ssgd"}, "faults": [{"kind": "byzantine", "ranks": [1]}]}, False),
        ("recomputed", {}, False),
    ],
)
def test_the_strategy_says_whether_a_state_is_sent_unless_the_model_does(state, changes, is_sent, tiny):
    experiment = build(from_dict({**tiny, "model": {"kind": "centred_for_test", "state": state}, **changes}))
    assert ("state" in jax.eval_shape(lambda: experiment.task.init.function(0, None).params)) == is_sent


def test_a_shared_state_is_refused_where_it_is_not_averaged(tiny, tmp_path):
    tiny |= {"model": {"kind": "centred_for_test", "state": "shared"}, "strategy": {"kind": "asgd"}}
    with pytest.raises(ScenarioError, match="write `state: auto`"):
        psgdsim.run(tiny, out=tmp_path / "run")


def test_a_codec_that_changes_nothing_does_not_change_the_scores(tiny, tmp_path):
    tiny |= {"model": {"kind": "centred_for_test"}, "data": DATA, "strategy": "all_reduce", "evaluate": {"every": None}}
    sent, recomputed = (
        psgdsim.run(tiny | {"codec": codec}, out=tmp_path / name)
        for name, codec in {"sent": "identity", "recomputed": {"kind": "top_k", "ratio": 1.0}}.items()
    )
    assert ["state" in run.params for run in (sent, recomputed)] == [True, False]
    assert sent.summary["final"] == pytest.approx(recomputed.summary["final"], rel=1e-4)
    assert sent.summary["model_state"] == "recomputed"


def test_a_state_that_training_reads_is_scored_as_it_is(tiny):
    def reading(params, rows, _key):
        return (rows - params["state"]) @ params["weight"], params["state"] + 1

    scenario = from_dict({**tiny, "model": {"kind": "centred_for_test"}, "data": DATA})
    task = build(scenario).task
    reader = plain(
        replace(scenario.model.build(), stateful_apply=reading, state="shared"), (4,), task.dataset.num_outputs
    )
    assert task.model.recomputes_state
    assert not with_state_scoring(scenario, task.dataset, reader).recomputes_state


def test_a_local_normalisation_with_numbered_running_means_is_refused(tiny, tmp_path):
    tiny |= {"model": {"kind": "resnet", "depth": 8, "width": 2, "norm": "batch"}, "data": {"kind": "digits"}}
    with pytest.raises(ScenarioError, match=r"as in `strategy.local_parameters: \['scale', 'state'\]`"):
        psgdsim.run(tiny | {"strategy": {"kind": "fedavg", "local_parameters": ["scale"]}}, out=tmp_path / "run")


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "coded_shuffle", "redundancy": 2},
        {"kind": "coded_shuffle", "redundancy": 2, "code": "linear"},
        {"kind": "gradient_coding", "stragglers": 1, "code": "cyclic_repetition"},
        {"kind": "parameter_server", "sync": "k_batch_sync", "k": 3},
        {"kind": "slow_mo", "period": 2},
        {"kind": "des_loc", "period": 2},
        {"kind": "d_psgd", "mix": "after_step"},
        {"kind": "fedavg", "local_epochs": 1, "full_batch": True, "server_optimizer": {"kind": "adam"}},
    ],
    ids=lambda strategy: strategy["kind"],
)
def test_where_all_rows_are_zero_an_averaged_state_decays_as_that_of_one_worker(strategy, tiny, tmp_path):
    (tmp_path / "a.csv").write_text("0,0\n0,1\n" * 60)
    tiny |= {"model": {"kind": "centred_for_test"}, "data": {"kind": "table", "path": str(tmp_path / "a.csv")}}
    params = psgdsim.run({**tiny, "strategy": strategy}, out=tmp_path / "run").params
    assert params["state"].item() == pytest.approx(5 * 0.9**4, rel=1e-5)


def test_compare_warns_of_mixed_shared_and_recomputed_model_state(tiny, tmp_path):
    tiny |= {"model": {"kind": "centred_for_test"}, "data": DATA}
    states = ({"model": tiny["model"] | {"state": state}} for state in ("shared", "auto"))
    runs = [psgdsim.run(tiny | model, out=tmp_path / str(i)) for i, model in enumerate(states)]
    assert [run.summary["model_state"] for run in runs] == ["shared", "recomputed"]
    assert "running means" in psgdsim.compare(*(run.folder for run in runs)).remarks[0]
    assert psgdsim.compare(runs[0].folder).remarks == ()


def drawn(model, *shapes):
    """Return parameters from numpy, which has nothing to compile."""
    like, generator = jax.eval_shape(lambda: model.init(jax.random.key(0), *shapes)), np.random.default_rng(0)
    return jax.tree.map(lambda leaf: generator.normal(0, 0.5, leaf.shape).astype(leaf.dtype), like)


def test_a_resnet_with_the_statistics_of_a_batch_evaluates_it_as_in_training():
    model = plain(models.resnet(8, 2, norm="batch", state="shared"), (8, 8), 3)
    params, images = drawn(model, (8, 8), 3), np.random.default_rng(0).random((4, 8, 8), "float32")
    outputs, after = jax.jit(model.stateful_apply)(params, images, jax.random.key(0))
    of_batch = {name: (np.asarray(new) - 0.9 * params[name]) / 0.1 for name, new in after.items()}
    assert len(of_batch) == 2 * 7
    np.testing.assert_allclose(jax.jit(model.apply)(params | of_batch, images), outputs, atol=1e-3)


def test_mixed_precision_is_bfloat16_arithmetic_on_float32_parameters():
    tokens, found = np.arange(8).reshape(2, 4), {}
    for dtype, kept in {"float32": "float32", "mixed": "float32", "bfloat16": "bfloat16"}.items():
        model = models.transformer(8, 1, 2, dtype)
        params = drawn(model, (4,), 8)
        gradient = jax.eval_shape(jax.grad(model.train_loss), params, tokens, tokens, np.arange(2))
        assert {str(leaf.dtype) for leaf in jax.tree.leaves([params, gradient])} == {kept}
        found[dtype] = np.asarray(jax.jit(model.apply)(params, tokens))
    for dtype in ("mixed", "bfloat16"):
        assert 1e-4 < np.abs(found[dtype] - found["float32"]).max() < 0.1


MEANS = {
    "flax.linen": "state/batch_stats/BatchNorm_0/mean",
    "flax.nnx": "state/layers/0/mean/value",
    "equinox": "state/1",
    "haiku": "state/batch_norm/~/mean_ema/hidden",
}


@pytest.mark.extra
def test_modules_of_libraries_may_have_their_flag_as_a_field():
    warnings.simplefilter("ignore", DeprecationWarning)
    linen = pytest.importorskip("flax.linen")

    class Net(linen.Module):
        training: bool = False

        @linen.compact
        def __call__(self, rows):
            return linen.Dropout(0.5, deterministic=not self.training)(rows + 0 * linen.Dense(64)(rows))

    model, ones = from_flax(lambda _: Net()), np.ones((1, 64), np.float32)
    params = model.init(jax.random.key(0), (64,), 64)
    assert set(model.apply(params, ones)[0].tolist()) == {1.0}
    assert set(model.stateful_apply(params, ones, jax.random.key(1))[0][0].tolist()) == {0.0, 2.0}


@pytest.mark.extra
@pytest.mark.parametrize("library", MEANS)
def test_modules_of_libraries_have_their_state_and_their_dropout(library, tiny, tmp_path):
    warnings.simplefilter("ignore", DeprecationWarning)  # of what the library uses of jax
    pytest.importorskip(library)
    scenario = {**tiny, "model": {"kind": "library_for_test", "library": library}, "data": DATA}
    params = dict(psgdsim.run(scenario, out=tmp_path).params)
    np.testing.assert_allclose(params[MEANS[library]].ravel(), running_mean(scenario, 0), atol=1e-6)
    task = build(from_dict(scenario)).task
    rows, outputs = task.dataset.train_inputs[:8], jax.jit(task.model.train_outputs)
    once, again, other = (np.asarray(outputs(params, rows, np.arange(8) + first)).tolist() for first in (0, 0, 8))
    assert once == again != other
