"""`lora` and `trainable` beside `timed_as`: the large model sends only its trained part, counted by hand."""

from __future__ import annotations

import pytest

import psgdsim
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

LARGE = {"parameters": 6_500_000, "layers": 2, "width": 1000}
LORA = {"lora": {"rank": 4}}
BIASES = {"trainable": ["*bias"]}
ADAPTERS = 2 * 4 * (3250 + 1000)
SHARE = 6_500_000 * 10 // 650


@pytest.fixture
def tuning(tiny):
    base = tiny | {"world_size": 2, "max_steps": 1, "timed_as": LARGE}
    return lambda keys: base | {"model": {"kind": "softmax_regression", **keys}}


def test_lora_run_sends_only_adapters_and_reports_their_assumed_size(tuning, tmp_path):
    summary = psgdsim.run(tuning(LORA), out=tmp_path / "run").summary
    assert summary["bytes"]["sent"][0] == pytest.approx(4 * ADAPTERS, rel=0.01)
    assert "sends 34,000 parameters (assumed: one adapter of rank 4 per layer" in str(summary["remarks"])


@pytest.mark.parametrize(
    ("keys", "trained"),
    [
        ({"lora": {"rank": 4, "freeze_a": True}}, 2 * 4 * 1000),
        (BIASES, SHARE),
        (LORA | BIASES, 2 * 4 * (3200 + 1000) + SHARE),
        ({"trainable": ["*"]}, 6_500_000),
    ],
)
def test_only_the_trained_part_has_gradients(keys, trained, tuning):
    memory = build(from_dict(tuning(keys))).memory
    assert memory.gradients == 4 * trained
    assert memory.parameters == pytest.approx(4 * 6_500_000, rel=0.01)


def test_a_codec_keeps_its_rank_because_the_adapters_do(tuning):
    changes = {"codec": {"kind": "power_sgd", "rank": 2}, "timed_as": LARGE | {"scale_rank": True}}
    assert build(from_dict(tuning(LORA) | changes)).large.codec.parameters["rank"] == 2
