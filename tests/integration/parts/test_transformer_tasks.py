"""The built-in transformer on conversations, and on texts with one class each, against numpy."""

from __future__ import annotations

import json

import jax
import numpy as np
import pytest
from scipy.special import log_softmax

import psgdsim
from psgdsim.core import evaluation
from psgdsim.errors import ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

MODEL = {"kind": "transformer", "width": 8, "depth": 1, "heads": 2}


@pytest.fixture
def talks(tiny, tmp_path):
    rows = [{"prompt": "q" * (1 + i % 3), "completion": "abcdefg"[: 1 + i % 7], "who": i % 3} for i in range(30)]
    (tmp_path / "a.json").write_text(json.dumps(rows), encoding="utf-8")
    data = {"kind": "chat", "path": str(tmp_path / "a.json"), "group": "who", "test_share": 0.4}
    return tiny | {"model": MODEL, "batch_size": 2, "data": data | {"partition": {"kind": "by_group"}}}


def test_losses_and_metrics_are_means_over_the_answer_tokens(talks, monkeypatch):
    monkeypatch.setattr(evaluation, "EVALUATION_ROWS", 4)
    evaluate = {"per_worker": True, "metrics": [{"kind": "top_k_accuracy", "k": 99}]}
    task = build(from_dict(talks | {"evaluate": evaluate})).task
    params, data = task.init.function(0, None).params, task.dataset
    logs = log_softmax(np.asarray(jax.jit(task.model.apply)(params, data.test_inputs), float), axis=-1)
    own = np.take_along_axis(logs, data.test_targets[..., None], axis=-1)
    losses = np.ma.masked_array(-own[..., 0], data.test_targets < 0)
    row, shards = task.evaluate(params), task.measures.test_shards
    assert row["test_loss"] == pytest.approx(losses.mean(), abs=1e-5)
    assert row["test_loss"] != pytest.approx(losses.mean(axis=1).mean(), abs=1e-4)
    assert row["top_99_accuracy"] == pytest.approx(((logs > own).sum(axis=-1) < 99)[~losses.mask].mean())
    assert row["workers"]["test_loss"] == pytest.approx([losses[ids].mean() for ids in shards], abs=1e-5)
    assert row["workers"]["samples"] == [len(ids) for ids in shards]
    batch = data.test_inputs, data.test_targets, np.arange(len(losses))
    assert float(jax.jit(task.model.train_loss)(params, *batch)) == pytest.approx(losses.mean(), abs=1e-5)


def test_other_models_and_forms_are_refused(talks):
    with pytest.raises(ScenarioError, match="expected a language model that can leave out targets"):
        build(from_dict(talks | {"model": {"kind": "mlp"}}))
    with pytest.raises(ScenarioError, match="text to text needs an encoder-decoder model"):
        build(from_dict(talks | {"data": talks["data"] | {"text_to_text": True}}))


def test_transformer_learns_the_next_character_of_padded_text(tiny, tmp_path):
    rows = [{"x": ("xyz" * 4)[i % 3 : 4 + i % 5], "y": "xyz"[(4 + i % 5) % 3]} for i in range(60)]
    (tmp_path / "a.json").write_text(json.dumps(rows), encoding="utf-8")
    data = {"kind": "table", "path": str(tmp_path / "a.json"), "text": "x", "length": 10}
    changes = {"model": MODEL, "data": data, "optimizer": {"kind": "adam", "learning_rate": 0.02}, "max_steps": 30}
    summary = psgdsim.run(tiny | changes, out=tmp_path / "run").summary
    assert summary["final"]["test_accuracy"] == 1
    assert "test_perplexity" not in str(summary)
