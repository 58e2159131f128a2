"""The transformer against the same formulas written in numpy, and what must hold for any language model."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import jax
import numpy as np
import pytest
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.base.errors import DatasetError, ScenarioError
from psgdsim.data.language.text import text
from psgdsim.models import transformer

WIDTH, HEADS, CONTEXT, TOKENS = 12, 3, 7, 11


def normalised(norm: dict[str, Any], values: np.ndarray) -> np.ndarray:
    centred = values - values.mean(-1, keepdims=True)
    return centred / np.sqrt((centred**2).mean(-1, keepdims=True) + 1e-5) * norm["scale"] + norm["shift"]


def predicted(params: Any, tokens: np.ndarray) -> np.ndarray:
    """Return the logits for one row: token by token, head by head."""
    values = params["tokens"][tokens] + params["positions"]
    size = WIDTH // HEADS
    for block in params["blocks"]:
        layer = block["attention"]
        queries, keys, contents = np.split(normalised(layer["norm"], values) @ layer["inputs"], 3, axis=-1)
        taken = np.zeros_like(values)
        for place in range(CONTEXT):
            for head in range(HEADS):
                own = slice(head * size, (head + 1) * size)
                scores = [queries[place, own] @ keys[i, own] / math.sqrt(size) for i in range(place + 1)]
                weights = np.exp(scores) / np.exp(scores).sum()
                taken[place, own] = sum(weights[i] * contents[i, own] for i in range(place + 1))
        values = values + taken @ layer["outputs"]
        layer = block["perceptron"]
        hidden = normalised(layer["norm"], values) @ layer["inputs"] + layer["bias"]
        hidden = 0.5 * hidden * (1 + np.tanh(math.sqrt(2 / math.pi) * (hidden + 0.044715 * hidden**3)))
        values = values + hidden @ layer["outputs"]
    return normalised(params["norm"], values) @ params["tokens"].T


def params_of(model: Any) -> Any:
    params = model.init(jax.random.key(0), (CONTEXT,), TOKENS)
    generator = np.random.default_rng(0)
    return jax.tree.map(lambda leaf: np.asarray(leaf, np.float64) + 0.3 * generator.normal(size=leaf.shape), params)


def test_has_the_logits_of_its_formulas() -> None:
    model = transformer(WIDTH, 2, HEADS)
    params = params_of(model)
    tokens = np.random.default_rng(1).integers(TOKENS, size=(3, CONTEXT))
    found = model.apply(jax.tree.map(np.float32, params), tokens)
    np.testing.assert_allclose(found, [predicted(params, row) for row in tokens], rtol=2e-4, atol=2e-4)


def test_no_token_sees_what_comes_later() -> None:
    model = transformer(WIDTH, 1, HEADS)
    params = jax.tree.map(np.float32, params_of(model))
    tokens = np.zeros((1, CONTEXT), np.int32)
    changed = tokens.copy()
    changed[0, 4] = 5
    one, other = (np.asarray(model.apply(params, each))[0] for each in (tokens, changed))
    np.testing.assert_array_equal(one[:4], other[:4])
    assert (one[4:] != other[4:]).any(axis=-1).all()


def test_reads_texts_as_they_are_saved(tmp_path: Path) -> None:
    (tmp_path / "b.txt").write_bytes(b"zwei\r\n")
    (tmp_path / "a.txt").write_bytes("\N{BYTE ORDER MARK}einé".encode("utf-16-le"))
    data = text(str(tmp_path), context=4, test_share=0).load(0)
    assert bytes(data.train_inputs.ravel().tolist()) == "einé\nzwei\n".encode()[:8]
    assert bytes(data.train_targets.ravel().tolist()) == "einé\nzwei\n".encode()[1:9]
    with pytest.raises(DatasetError, match=r"expected more than 64 tokens to train on; got 11"):
        text(str(tmp_path)).load(0)
    with pytest.raises(DatasetError, match=r"nothing.txt: cannot be read: No such file"):
        text(str(tmp_path / "nothing.txt")).load(0)


SCENARIO: dict[str, Any] = small_scenario(
    "letters", world_size=2, batch_size=16, max_steps=150,
    model={"kind": "transformer", "width": 32, "depth": 1, "heads": 2}, data={"kind": "text", "context": 32},
    evaluate={"every": None, "max_rows": 256}, optimizer={"kind": "adamw", "learning_rate": 0.01},
    topology=star("1 Gbit/s", "50 us"),
)  # fmt: skip


def test_learns_a_text(tmp_path: Path) -> None:
    final = psgdsim.run(SCENARIO, out=tmp_path / "run").summary["final"]
    assert final["test_loss"] < 1.8  # nat per byte; a guess by how often each byte comes has 3
    assert final["test_perplexity"] == pytest.approx(math.exp(final["test_loss"]))
    assert 0.4 < final["test_accuracy"] < 1


def test_transformer_refuses_data_without_tokens(tmp_path: Path) -> None:
    with pytest.raises(ScenarioError, match="model 'transformer' needs rows of tokens, as data 'text' has"):
        psgdsim.run({**SCENARIO, "data": {"kind": "digits"}}, out=tmp_path / "run")
