"""What cannot fit into this machine's memory is refused in a line that says so, before anything is computed."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.cli.app import app
from psgdsim.scenario import from_dict
from psgdsim.scenario.building import memory
from psgdsim.scenario.experiment import build
from psgdsim.sim.values.memory import held_nbytes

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


FEEDBACK = {"kind": "error_feedback", "codec": {"kind": "cast"}}
ADAM = {"kind": "adam", "learning_rate": 0.1}


@pytest.mark.parametrize(
    ("engine", "changes", "num_copies"),
    [
        ("vectorized", {}, 0),
        ("event-driven", {}, 10),
        ("vectorized", {"codec": FEEDBACK}, 20),
        ("event-driven", {"codec": FEEDBACK, "optimizer": ADAM}, 20),
        ("vectorized", {"strategy": {"kind": "pa"}}, 20),
        ("vectorized", {"strategy": {"kind": "diloco"}, "optimizer": ADAM}, 60),
        ("event-driven", {"strategy": {"kind": "d_psgd"}, "optimizer": ADAM}, 40),
        ("event-driven", {"strategy": {"kind": "fedavg", "client_fraction": 0.3}}, 3),
        ("event-driven", {"strategy": {"kind": "coded_shuffle", "redundancy": 2}, "batch_size": 45}, 360),  # 120 models
    ],
)
def test_an_engine_counts_the_copies_of_the_model(tiny, engine, changes, num_copies):
    experiment = build(from_dict(tiny | {"world_size": 10} | changes))
    nbytes = sum(experiment.task.backward.leaf_nbytes)
    assert held_nbytes(experiment, engine) / nbytes == pytest.approx(num_copies, rel=0.01)


@pytest.mark.parametrize("mode", ["sim", "real"])
def test_workers_that_do_not_fit_are_refused_before_the_run(tiny, tmp_path, monkeypatch, mode):
    monkeypatch.setattr(memory, "machine_memory", lambda: 10_000.0)  # a model has 2,440 bytes
    with pytest.raises(ScenarioError, match=r"3 workers.* would hold at least .* this machine's memory"):
        psgdsim.run(tiny | {"strategy": {"kind": "local_sgd"}}, mode=mode, out=tmp_path / "run", quiet=True)
    assert not (tmp_path / "run").exists()


def test_workers_that_may_fit_get_a_warning_and_run(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr(memory, "machine_memory", lambda: 15_000.0)
    run = psgdsim.run(tiny | {"strategy": {"kind": "local_sgd"}}, out=tmp_path / "run", quiet=True)
    assert run.summary["status"] == "completed"
    assert "will hold at least" in (run.folder / "log.txt").read_text()
