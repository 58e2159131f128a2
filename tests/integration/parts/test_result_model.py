"""A run's result is one model with one meaning: in its summary, in its export, and as the weights of another run."""

from __future__ import annotations

import numpy as np
import pytest
from safetensors.numpy import load_file, save_file

import psgdsim
from psgdsim.errors import ScenarioError
from psgdsim.models import gpt2
from psgdsim.report.metrics import metric_over

CCDC = {"kind": "coded_shuffle", "redundancy": 1}  # three models on three workers


def test_seeds_are_averaged_in_all_results(tiny, tmp_path):
    tiny |= {"strategy": CCDC, "evaluate": {"every": "1 step", "at_start": False, "keep_best": "test_loss"}}
    run = psgdsim.run(tiny, out=tmp_path / "run")
    losses = run.evals["test_loss"].reshape(4, 3)
    means = losses.mean(axis=1)
    assert run.summary["final"]["test_loss"] == pytest.approx(means[-1])
    assert metric_over(run, "test_loss", "step")[1] == pytest.approx(means)
    assert (run.summary["best"]["value"], run.summary["best"]["model"]) == (pytest.approx(means.min()), 0)
    lucky = {"target": {"metric": "test_loss", "value": (losses.min() + means.min()) / 2}}
    assert psgdsim.run(tiny | lucky, out=tmp_path / "lucky").summary["ended_by"] == "max_steps"


def test_the_training_loss_chooses_the_learning_rate_that_is_scored_and_exported(tiny, tmp_path):
    run = psgdsim.run(tiny | {"strategy": CCDC | {"learning_rates": [1e-6, 0.1, 1e30]}}, out=tmp_path / "run")
    assert run.evals["is_result"][-3:].tolist() == [0, 1, 0]
    assert run.summary["final"]["test_loss"] == run.summary["models"][1]["test_loss"]
    psgdsim.save_model(run, tmp_path / "model")
    for name, array in load_file(tmp_path / "model").items():
        np.testing.assert_array_equal(array, run.params[f"model1/{name}"])


def table(path, header, targets):
    rows = (f"{i % 7 / 2},{i * i % 11 / 3},{targets[i % len(targets)]}" for i in range(120))
    path.write_text("\n".join([header, *rows]) + "\n")
    return {"kind": "table", "path": str(path), "target": "y"}


def test_weights_that_predict_a_scaled_target_bring_its_scale(tiny, tmp_path):
    data = table(tmp_path / "a.csv", "a,b,y", [300_000.5, 412_000.25, 351_000.75])
    tiny |= {"model": {"kind": "linear_regression"}, "data": data | {"scale_target": True}}
    first = psgdsim.run(tiny, out=tmp_path / "first")
    again = {"model": tiny["model"] | {"weights": str(first.folder)}, "data": data, "max_steps": 0}
    scores = psgdsim.run(tiny | again, out=tmp_path / "again").summary["final"]
    assert scores["test_loss"] == pytest.approx(first.summary["final"]["test_loss"], rel=1e-4)


def test_weights_are_refused_for_other_classes_or_inputs(tiny, tmp_path):
    first = psgdsim.run(tiny | {"data": table(tmp_path / "a.csv", "a,b,y", ["no", "yes"])}, out=tmp_path / "first")
    tiny["model"] |= {"weights": str(first.folder)}
    animals = table(tmp_path / "b.csv", "a,b,y", ["cat", "dog"])
    with pytest.raises(ScenarioError, match=r"no → cat.*write `data.classes: \['cat', 'dog'\]`"):
        psgdsim.run(tiny | {"data": animals}, out=tmp_path / "run")
    with pytest.raises(ScenarioError, match="inputs that they were trained on, a, b; got a, c"):
        psgdsim.run(tiny | {"data": table(tmp_path / "c.csv", "a,c,y", ["no", "yes"])}, out=tmp_path / "run")
    assert psgdsim.run(tiny | {"data": animals | {"classes": ["cat", "dog"]}}, out=tmp_path / "run").error is None


def test_an_export_is_refused_if_the_classes_have_changed(tiny, tmp_path):
    run = psgdsim.run(tiny | {"data": table(tmp_path / "a.csv", "a,b,y", ["no", "yes"])}, out=tmp_path / "run")
    table(tmp_path / "a.csv", "a,b,y", ["cat", "dog"])
    with pytest.raises(ScenarioError, match="its classes have changed: no → cat"):
        psgdsim.save_model(run, tmp_path / "model")


@pytest.mark.parametrize(("heads", "is_refused"), [(4, True), (12, False)])
def test_unusual_heads_of_a_gpt2_need_its_configuration(heads, is_refused, tmp_path):
    save_file({"wte.weight": np.zeros((2, 768))}, tmp_path / "model.safetensors")
    problems = list(gpt2.unchecked_heads(str(tmp_path), 768, heads))
    assert ["write `model.heads: 12`" in problem for problem in problems] == [True] * is_refused
