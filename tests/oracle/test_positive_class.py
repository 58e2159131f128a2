"""The positive class of `f1` and `auc` against scikit-learn."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.special import softmax
from sklearn import metrics as sklearn

import psgdsim
from psgdsim import data
from psgdsim.core.metrics import standard
from psgdsim.errors import ScenarioError

X, NOISE = np.random.default_rng(0).normal(size=(2, 300))
IS_COMMON = (X + NOISE < 1).astype(int)


def table(folder, labels):
    (folder / "a.csv").write_text("x,y\n" + "".join(f"{x},{y}\n" for x, y in zip(X, labels, strict=True)))
    return str(folder / "a.csv")


def value(metric, dataset, outputs):
    metric, targets = metric.for_data(dataset), dataset.train_targets
    return metric.score(metric.per_sample(outputs, targets) if metric.per_sample else outputs, targets)


@pytest.mark.parametrize(
    ("rare", "common", "given", "expected"),
    [
        ("fraud", "normal", None, "fraud"),
        ("spam", "ham", None, "spam"),
        ("fraud", "normal", "normal", "normal"),
        ("0", "1", None, "1"),
        ("2", "1", None, "1"),
        ("-1", "+1", -1, "-1"),
        ("No", "Yes", None, "Yes"),
        ("FALSE", "TRUE", False, "FALSE"),
        ("2", "4", 4.0, "4"),
    ],
)
def test_binary_f1_and_auc_use_the_expected_positive_class(tmp_path, rare, common, given, expected):
    dataset = data.table(table(tmp_path, np.array([rare, common])[IS_COMMON])).load(0)
    names, scores = np.array(dataset.class_names), dataset.train_inputs
    truths, predicted = names[dataset.train_targets], names[(scores[:, 0] > 0).astype(int)]
    for outputs in (scores, np.hstack([-scores, scores])):
        f1 = sklearn.f1_score(truths, predicted, pos_label=expected)
        auc = sklearn.roc_auc_score(truths == expected, scores if expected == names[1] else -scores)
        got = value(standard.f1(positive=given), dataset, outputs), value(standard.auc(given), dataset, outputs)
        assert got == pytest.approx((f1, auc))


def test_multiclass_f1_and_auc_with_a_positive_class_are_one_vs_rest(tmp_path):
    dataset = data.table(table(tmp_path, np.array([*"abc"])[np.arange(len(X)) % 3])).load(0)
    outputs, is_c = np.random.default_rng(1).normal(size=(240, 3)), dataset.train_targets == 2
    expected = sklearn.f1_score(is_c, outputs.argmax(1) == 2), sklearn.roc_auc_score(is_c, softmax(outputs, 1)[:, 2])
    got = value(standard.f1(positive="c"), dataset, outputs), value(standard.auc("c"), dataset, outputs)
    assert got == pytest.approx(expected)


def test_a_run_names_its_class_and_an_old_one_keeps_it(tiny, tmp_path):
    tiny |= {"data": {"kind": "table", "path": table(tmp_path, np.array(["fraud", "normal"])[IS_COMMON])}}
    metrics = ["f1", {"kind": "f1", "positive": "normal", "name": "other"}]
    tiny |= {"evaluate": {"metrics": metrics, "per_worker": True}, "checkpoint": {"every": "4 steps"}}
    said = []
    run = psgdsim.run(tiny, out=tmp_path / "run", announce=said.append)
    assert run.summary["positive_classes"] == {"f1": "fraud", "other": "normal"}
    assert any(line.startswith("f1: the positive class is 'fraud', the rarer one") for line in said)
    assert run.summary["final"]["f1_mean"] != run.summary["final"]["other_mean"]

    with pytest.raises(ScenarioError, match=r"positive: expected one of the classes fraud, normal; got 'theft'"):
        psgdsim.run(tiny, overrides=["evaluate.metrics.1.positive=theft"], out=tmp_path / "wrong")
