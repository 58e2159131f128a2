"""The memory per device of a large model, against figure 1 of the ZeRO paper (arXiv 1910.02054)."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import sized_scenario, star
from typer.testing import CliRunner

import psgdsim
from psgdsim.cli.app import app
from psgdsim.scenario import read
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.rules import warnings_before

ZERO: dict[str, Any] = sized_scenario(
    "zero", world_size=64, max_steps=1,
    model={"kind": "sized", "parameters": 7_500_000_000, "dtype": "float16"},
    optimizer={"kind": "adamw", "learning_rate": 1e-3}, compute={"kind": "flops", "device": "v100"},
    topology=star("100 Gbit/s", "1 us"),
)  # fmt: skip


@pytest.mark.parametrize(
    ("change", "gigabytes"),
    [
        ("seed=0", 120),
        ("strategy.shard={stage: 1}", 31.4),
        ("strategy.shard={stage: 2}", 16.6),
        ("strategy.shard={stage: 3}", 1.9),
        ("strategy.shard={stage: 3, group: 8}", 15),
        ("model.dtype=float32", 120),
        ("optimizer={kind: sgd, learning_rate: 0.1}", 60),
    ],
)
def test_memory_is_that_of_the_zero_paper(change: str, gigabytes: float) -> None:
    experiment = build(read(ZERO, [change]))
    assert experiment.memory.total / 1e9 == pytest.approx(gigabytes, abs=0.05)
    assert any("which has 34.36 GB" in line for line in warnings_before(experiment)) == (gigabytes > 34.36)


@pytest.mark.parametrize("stage", [1, 2, 3])
def test_mixed_precision_counts_like_a_16_bit_model(stage: int) -> None:
    mixed = ["model.dtype=float32", f"strategy.shard={{stage: {stage}, param_dtype: bfloat16}}"]
    assert build(read(ZERO, mixed)).memory == build(read(ZERO, [f"strategy.shard.stage={stage}"])).memory


def test_only_adapters_have_gradients_and_optimizer_state() -> None:
    model = {"kind": "sized", "parameters": 2**24, "dtype": "bfloat16", "width": 4096, "lora": {"rank": 8}}
    adapters = 8 * (4096 + 4096)
    assert build(read(ZERO | {"model": model}, ())).memory == (2 * (2**24 + adapters), 2 * adapters, 12 * adapters)


def test_a_run_shows_the_memory_of_the_large_model(tiny: dict[str, Any], tmp_path: Path) -> None:
    tiny |= {"timed_as": {"parameters": 70 * 10**9, "dtype": "bfloat16", "layers": 2}, "optimizer": ZERO["optimizer"]}
    (file := tmp_path / "t4.yaml").write_text(json.dumps(tiny | {"compute": {"kind": "flops", "device": "t4"}}))
    shown = CliRunner().invoke(app, ["run", str(file), "--out", str(tmp_path / "run")]).output
    assert "1120 of 16.11 GB without activations: parameters 140, gradients 140, optimizer 840" in " ".join(
        shown.split()
    )
    summary = psgdsim.load_run(tmp_path / "run").summary
    expected = {"parameters": 140e9, "gradients": 140e9, "optimizer": 840e9, "total": 1120e9, "capacity": 15 * 2**30}
    assert summary["device_memory"] == expected
    assert any("take 1,120 GB on each device, which has 16.11 GB" in line for line in summary["remarks"])


def test_the_memory_of_a_run_has_no_optimizer_if_the_server_keeps_it():
    job = sized_scenario(strategy="parameter_server", optimizer={"kind": "adam", "learning_rate": 0.1})
    assert build(read(job)).memory.optimizer == 0
