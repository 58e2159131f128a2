"""The built-in metrics equal those of scikit-learn, or their definitions computed by hand."""

from __future__ import annotations

import math

import jax
import numpy as np
import pytest

import psgdsim
from psgdsim.core import evaluation
from psgdsim.core.metrics import standard
from psgdsim.core.metrics.workers import partition_test_samples, worker_statistics
from psgdsim.data.base import Dataset
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build


@pytest.fixture(scope="module")
def sklearn():
    return pytest.importorskip("sklearn.metrics")


def value(metric, outputs, targets):
    return metric.score(metric.per_sample(outputs, targets) if metric.per_sample else outputs, targets)


def predictions(num_classes, digits=8):
    """Return logits that are better than chance, and classes of unequal sizes; few digits give ties."""
    generator = np.random.default_rng(num_classes)
    targets = generator.choice(num_classes, 300, p=generator.dirichlet([4] * num_classes))
    return (generator.normal(size=(300, num_classes)) + np.eye(num_classes)[targets]).round(digits), targets


@pytest.mark.parametrize(
    ("num_classes", "ours", "theirs"),
    [(2, "auto", "binary"), (2, "macro", "macro"), (5, "auto", "macro"), (5, "weighted", "weighted")],
)
def test_f1_is_that_of_scikit_learn(sklearn, num_classes, ours, theirs):
    outputs, targets = predictions(num_classes)
    for some in (slice(None), targets == 1):  # a worker may lack classes
        expected = sklearn.f1_score(targets[some], outputs[some].argmax(1), average=theirs, zero_division=0)
        assert value(standard.f1(ours), outputs[some], targets[some]) == pytest.approx(expected, abs=1e-12)


@pytest.mark.parametrize("shape", [(300,), (300, 1)])
def test_one_score_per_sample_is_that_of_the_positive_class(sklearn, shape):
    outputs, targets = predictions(2, digits=0)
    scores = outputs[:, 1] - outputs[:, 0]
    assert value(standard.f1(), scores.reshape(shape), targets) == pytest.approx(sklearn.f1_score(targets, scores > 0))
    for given in (scores.reshape(shape), outputs, 100 * outputs):
        assert value(standard.auc(), given, targets) == pytest.approx(sklearn.roc_auc_score(targets, scores))


def test_auc_and_top_k_of_several_classes_are_those_of_scikit_learn(sklearn):
    outputs, targets = predictions(5)
    shares = np.exp(outputs) / np.exp(outputs).sum(1, keepdims=True)
    expected = sklearn.roc_auc_score(targets, shares, multi_class="ovr")
    assert value(standard.auc(), outputs, targets) == pytest.approx(expected, abs=1e-12)
    for k in (1, 3):
        expected = sklearn.top_k_accuracy_score(targets, outputs, k=k)
        assert value(standard.top_k_accuracy(k), outputs.reshape(30, 10, 5), targets.reshape(30, 10)) == expected


def test_degenerate_predictions_get_no_credit():
    ties, targets = np.zeros((4, 3)), np.array([0, 1, 2, 2])
    assert value(standard.top_k_accuracy(2), ties, targets) == value(standard.auc(), ties, targets) == 0.5
    assert value(standard.top_k_accuracy(2), ties + math.nan, targets) == 0
    assert math.isnan(value(standard.auc(), ties + math.nan, targets))
    assert math.isnan(value(standard.auc(), ties[2:], targets[2:]))
    assert math.isnan(value(standard.f1(), -np.ones(2), np.zeros(2, int)))


@pytest.mark.parametrize("max_rows", [None, 100])
def test_an_evaluation_in_batches_equals_one_by_hand(sklearn, tiny, monkeypatch, max_rows):
    monkeypatch.setattr(evaluation, "EVALUATION_ROWS", 64)
    evaluate = {"metrics": ["f1", "gradient_norm"], "per_worker": True, "max_rows": max_rows}
    experiment = build(from_dict(tiny | {"evaluate": evaluate}))
    task, [params] = experiment.task, experiment.initial_models()
    data, model, row = task.dataset, task.model, task.evaluate(params)
    train, test = (task.evaluator._evaluated_ids(each) for each in (data.train_inputs, data.test_inputs))
    inputs, targets = data.train_inputs[train], data.train_targets[train]
    gradient = jax.jit(jax.grad(lambda params: model.loss(model.apply(params, inputs), targets).mean()))(params)
    norm = np.linalg.norm(np.concatenate([np.ravel(leaf) for leaf in jax.tree.leaves(gradient)]))
    assert row["gradient_norm"] == pytest.approx(norm, rel=1e-5)
    predicted = np.argmax(jax.jit(model.apply)(params, data.test_inputs), 1)
    shares = [test, *(np.intersect1d(test, shard) for shard in task.measures.test_shards)]
    expected = [sklearn.f1_score(data.test_targets[ids], predicted[ids], average="macro") for ids in shares]
    assert [row["f1"], *row["workers"]["f1"]] == pytest.approx(expected)
    for name in ("test_loss", "test_accuracy"):
        assert np.average(row["workers"][name], weights=row["workers"]["samples"]) == pytest.approx(row[name])


def test_suboptimality_and_gradient_norm_of_a_quadratic(tiny, tmp_path):
    metrics = ["suboptimality", "gradient_norm", {"kind": "suboptimality", "optimum": -1.0, "name": "above"}]
    tiny |= {"model": {"kind": "quadratic", "dim": 4, "curvature": 2.0}, "data": {"kind": "none", "num_samples": 64}}
    tiny["evaluate"] = {"every": "1 step", "at_start": True, "metrics": metrics}
    evals = psgdsim.run(tiny, out=tmp_path).evals
    offset = 0.8 ** np.arange(5)
    assert evals["suboptimality"] == pytest.approx(4 * offset**2, rel=1e-5)
    assert evals["above"] == pytest.approx(1 + 4 * offset**2, rel=1e-5)
    assert evals["gradient_norm"] == pytest.approx(4 * offset, rel=1e-5)


def test_the_worst_tenth_follows_the_goal():
    values = [None, *map(float, range(11))]
    assert worker_statistics("x", "max", values) == {"x_mean": 5.0, "x_worst_tenth": 0.5}
    assert worker_statistics("x", "min", values) == {"x_mean": 5.0, "x_worst_tenth": 9.5}
    assert worker_statistics("x", "min", [None]) == {"x_mean": None, "x_worst_tenth": None}


@pytest.mark.parametrize("kind", ["iid", "label_shards", "by_group", "dirichlet", "quantity_skew"])
def test_each_worker_has_the_same_share_of_a_class_in_training_and_test(tiny, kind):
    partition = {"kind": kind, **({"alpha": 0.5} if kind in ("dirichlet", "quantity_skew") else {})}
    tiny |= {"world_size": 7, "data": {"kind": "digits", "partition": partition}, "evaluate": {"per_worker": True}}
    task = build(from_dict(tiny)).task
    data, shards = task.dataset, task.measures.test_shards
    assert sorted(np.concatenate(shards)) == list(range(len(data.test_targets)))
    for worker, ids in enumerate(shards):
        share = np.bincount(data.train_targets[task.blocks(7).shard(worker)], minlength=10)
        expected = share / np.bincount(data.train_targets) * np.bincount(data.test_targets)
        assert np.abs(np.bincount(data.test_targets[ids], minlength=10) - expected).max() < 1


def test_test_samples_follow_their_group_or_else_the_range_of_their_target():
    train, test, shards = np.arange(20.0), np.array([19.0, 0.0, 18.0]), [np.arange(10), np.arange(10, 20)]
    dealt = partition_test_samples(Dataset(train, train, test, test, 1), shards, 0)
    assert [ids.tolist() for ids in dealt] == [[1], [0, 2]]
    grouped = Dataset(train, train, test, test, 1, train_groups=np.arange(20) // 10, test_groups=np.array([0, 1, 0]))
    assert [ids.tolist() for ids in partition_test_samples(grouped, shards, 0)] == [[0, 2], [1]]


def test_gradient_descent_closes_the_gap_to_least_squares(tiny, tmp_path):
    tiny |= {"model": {"kind": "linear_regression"}, "data": {"kind": "synthetic_linear", "num_samples": 90}}
    tiny |= {"world_size": 1, "batch_size": 90, "max_steps": 60, "optimizer": {"kind": "sgd", "learning_rate": 0.5}}
    run = psgdsim.run(
        tiny | {"evaluate": {"every": None, "at_start": True, "metrics": ["suboptimality"]}}, out=tmp_path
    )
    losses = run.evals["train_loss"]
    assert run.evals["suboptimality"] == pytest.approx(losses - losses[-1], abs=1e-7)
    assert losses[-1] > 1e-3
