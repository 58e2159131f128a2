"""What cannot fit into this machine's memory is refused in a line that says so, before anything is computed."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

from psgdsim.base.errors import ScenarioError
from psgdsim.cli.app import app
from psgdsim.scenario import from_dict
from psgdsim.scenario.building import memory
from psgdsim.scenario.experiment import build

HUGE = {"kind": "mlp", "hidden": [65536] * 20}  # 326 GB


@pytest.fixture(autouse=True)
def _machine(monkeypatch):
    monkeypatch.setattr(memory, "machine_memory", lambda: 64e9)


def test_this_machine_has_some_memory(monkeypatch):
    monkeypatch.undo()
    assert 2**28 < memory.machine_memory() < 2**50


@pytest.mark.parametrize(
    "model", [HUGE, {"kind": "cnn", "channels": [30000, 60000]}, {"kind": "mlp", "hidden": [65536, 65536, 65536]}]
)
def test_a_model_that_does_not_fit(tiny, model):
    with pytest.raises(ScenarioError, match="does not fit into this machine's memory of 64 GB"):
        build(from_dict({**tiny, "model": model}))


def test_models_that_differ_must_fit_together(tiny):
    tiny["model"] = {"kind": "mlp", "hidden": [16000, 16000]}  # 1 GB
    tiny["world_size"] = 100
    memory.check_memory(from_dict(tiny))
    gossip = from_dict({**tiny, "strategy": {"kind": "d_psgd"}})
    with pytest.raises(ScenarioError, match=r"100 models of 1\.02 GB"):
        memory.check_memory(gossip)
    memory.check_memory(from_dict({**tiny, "strategy": {"kind": "d_psgd"}, "real": {"processes": "manual"}}))


def test_check_command_refuses_a_model_too_large_for_memory(tmp_path):
    file = tmp_path / "big.yaml"
    file.write_text(
        "{name: big, world_size: 2, batch_size: 1, max_steps: 1, data: {kind: digits}, optimizer: {kind: sgd, "
        "learning_rate: 0.1}, strategy: {kind: all_reduce}, topology: {kind: star, bandwidth: null, latency: 1 ms}, "
        f"model: {{kind: mlp, hidden: {HUGE['hidden']}}}}}"
    )
    ended = CliRunner().invoke(app, ["check", str(file)])
    assert isinstance(ended.exception, ScenarioError)
    assert "does not fit into this machine's memory" in str(ended.exception)
    assert CliRunner().invoke(app, ["check", str(file), "--set", "model.hidden=[64]"]).exit_code == 0
