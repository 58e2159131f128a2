"""Experiment trackers: what they are told of a run, as it comes or at the end."""

from __future__ import annotations

import importlib.util
import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from builders.finished_run import write_run
from harness.isolation import isolated

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.runs.export import export
from psgdsim.runs.tracking import follow, trackers
from psgdsim.runs.tracking.points import last_complete_step, points
from psgdsim.runs.tracking.trackers import MetricPoint, TrackedRunInfo, check


class Notes:
    """A tracker that keeps what it is told."""

    def __init__(self, subject: TrackedRunInfo) -> None:
        self.place, self.subject, self.logged, self.status = "here", subject, list[MetricPoint](), ""

    def log(self, found: list[MetricPoint]) -> None:
        self.logged += found

    def finish(self, status: str) -> None:
        self.status = status


@pytest.fixture
def notes(monkeypatch: pytest.MonkeyPatch) -> list[Notes]:
    started: list[Notes] = []
    monkeypatch.setattr(trackers, "TRACKERS", {"notes": "json"})
    monkeypatch.setattr(follow, "start_tracker", lambda _, subject: started.append(Notes(subject)) or started[-1])
    return started


def test_tracked_point_has_worker_means_and_total_bytes(tmp_path: Path) -> None:
    found = points(psgdsim.load_run(write_run(tmp_path / "run")))
    assert [point["step"] for point in found] == [0, 1, 2, 3]
    assert found[0] == {"step": 0, "time_s": 0, "train_loss": 2.5, "test_loss": 2.5, "test_accuracy": 0.1, "bytes": 0}
    assert found[3]["loss"] == pytest.approx(0.5 + 1 / 3)
    assert [point["bytes"] for point in found] == [0, 200, 400, 600]
    assert found[3].items() >= {"time_s": 3.1, "test_accuracy": 0.9, "compute_s": 0.5}.items()


def test_completed_step_count_ignores_long_silent_ranks(tmp_path: Path) -> None:
    steps = {"rank": [0, 1, 2, 0, 0, 1, 3], "step": [1, 1, 1, 2, 3, 2, 9], "time": [1.0, 1, 1, 2, 3, 2, 3]}
    run = psgdsim.RunResult(tmp_path, {"world_size": 3})
    run.__dict__["steps"] = {name: np.asarray(column) for name, column in steps.items()}
    assert last_complete_step(run) == 2


def test_a_run_may_have_been_evaluated_before_any_step_is_known(tmp_path: Path) -> None:
    folder = write_run(tmp_path / "run", status="failed")
    steps = folder / "steps.csv"
    steps.write_text(steps.read_text().splitlines(keepends=True)[0])
    run = psgdsim.load_run(folder)
    assert last_complete_step(run) == 0
    assert [(point["step"], point["bytes"]) for point in points(run)] == [(0, 0), (3, 0)]


def test_live_tracking_logs_the_same_points_as_tracking_afterwards(notes: list[Notes], tmp_path: Path) -> None:
    """At the end, a tracker that has followed a run knows what one knows that is told all at once."""
    run = psgdsim.load_run(write_run(tmp_path / "run"))
    told = iter([0, 1, 3])

    def load(folder: Path) -> psgdsim.RunResult:
        known = next(told, None)
        if known is None:
            return psgdsim.RunResult(folder, run.summary)
        part = psgdsim.RunResult(folder, {**run.summary, "status": "running"})
        for name in ("steps", "evals"):
            table = getattr(run, name)
            part.__dict__[name] = {key: column[table["step"] <= known] for key, column in table.items()}
        return part

    follow.follow(run.folder, "notes")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(follow, "load_run", load)
        follow.follow(run.folder, "notes", pause=lambda _: False)
    at_once, as_it_comes = notes
    assert at_once.logged == as_it_comes.logged
    assert at_once.logged[-1]["bytes"] == run.summary["bytes"]["total"]
    assert as_it_comes.status == "completed"


def test_a_sweep_is_an_experiment(notes: list[Notes], tmp_path: Path) -> None:
    folder = tmp_path / "sizes, both"
    folder.mkdir()
    for name in ("a=1", "a=2"):
        write_run(folder / name)
    (folder / "sweep.csv").write_text("a,status,folder\n1,completed,a=1\n2,completed,a=2\n3,failed,a=3\n")
    export(folder, "notes")
    assert [(each.subject.experiment, each.subject.folder.name) for each in notes] == [
        ("sizes, both", "a=1"),
        ("sizes, both", "a=2"),
    ]
    assert notes[0].subject.settings.items() >= {"strategy.kind": "all_reduce", "model.hidden": "[8, 8]"}.items()


def test_unknown_or_uninstalled_tracker_is_refused_before_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(PsgdsimError, match=r"^no tracker is called 'tensorbord'; did you mean 'tensorboard'"):
        psgdsim.run("ring_8nodes", out=tmp_path / "run", track="tensorbord")
    monkeypatch.setattr(trackers, "TRACKERS", {"mlflow": "not_installed"})
    with pytest.raises(PsgdsimError, match=r'^mlflow needs .*: .* install .*"mlflow>=[\d.]+" -r '):
        check("mlflow")
    assert not (tmp_path / "run").exists()


def _scalars(folder: Path) -> Iterator[tuple[str, int, float]]:
    """Yield tag, step and value of what is in event files, which are records of length, checksum, data, checksum."""
    event_pb2 = pytest.importorskip("tensorboardX.proto.event_pb2")
    for file in folder.glob("events.*"):
        data = file.read_bytes()
        while len(data) >= 16 + (length := int.from_bytes(data[:8], "little")):  # the last may be half written
            event = event_pb2.Event.FromString(data[12 : 12 + length])
            yield from ((v.tag, event.step, v.simple_value) for v in event.summary.value if v.HasField("simple_value"))
            data = data[16 + length :]


def test_tensorboard_has_each_value_once_however_often_it_is_exported(tmp_path: Path) -> None:
    pytest.importorskip("tensorboardX")
    folder = write_run(tmp_path / "a, b=[1]")
    for _ in range(2):
        export(folder, ["tensorboard"])
    found = list(_scalars(folder))
    assert [(step, value) for tag, step, value in found if tag == "bytes"] == [(0, 0), (1, 200), (2, 400), (3, 600)]
    assert [(step, round(value, 3)) for tag, step, value in found if tag == "test_accuracy"] == [(0, 0.1), (3, 0.9)]


EXPORT_TWICE = """
import json, pathlib, sys
from psgdsim.runs.export import export

for _ in range(2):
    export(pathlib.Path(sys.argv[1]), sys.argv[2])
"""

READ_MLFLOW = """
from mlflow import MlflowClient

client = MlflowClient()
(run,) = client.search_runs([client.get_experiment_by_name("psgdsim").experiment_id])
history = [(each.step, each.value) for each in client.get_metric_history(run.info.run_id, "bytes")]
print(json.dumps([dict(run.info), run.data.params, run.data.metrics, history]))
"""


def export_twice(folder: Path, tracker: str, then: str = "") -> str:
    """Export in a process of its own, because these libraries change logging and start threads; return its output."""
    command = isolated(sys.executable, "-c", EXPORT_TWICE + then, folder, tracker)
    return subprocess.run(command, cwd=folder.parent, stdout=subprocess.PIPE, text=True, check=True, timeout=250).stdout


@pytest.mark.skipif(importlib.util.find_spec("mlflow") is None, reason="needs the extra mlflow")
def test_mlflow_has_one_run_however_often_it_is_exported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    monkeypatch.setenv("MLFLOW_TRACKING_URI", f"sqlite:///{tmp_path}/mlflow.db")
    output = export_twice(write_run(tmp_path / "a, b=[1]"), "mlflow", READ_MLFLOW)
    info, params, metrics, history = json.loads(output.splitlines()[-1])
    assert (info["run_name"], info["status"]) == ("a, b=[1]", "FINISHED")
    assert info["end_time"] - info["start_time"] == 3100
    assert params.items() >= {"world_size": "2", "strategy.algorithm": "ring"}.items()
    assert metrics.items() >= {"test_accuracy": 0.9, "bytes": 600, "time_s": 3.1}.items()
    assert history[2] == [2, 400]


@pytest.mark.skipif(importlib.util.find_spec("wandb") is None, reason="needs the extra wandb")
def test_weights_and_biases_has_one_offline_run_however_often_it_is_exported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("STATS", "META", "MACHINE_INFO"):  # its system monitor may ask a cloud's metadata service
        monkeypatch.setenv(f"WANDB_X_DISABLE_{name}", "true")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    for name in ("CACHE", "CONFIG", "DATA"):
        monkeypatch.setenv(f"WANDB_{name}_DIR", str(tmp_path / name))
    folder = write_run(tmp_path / "a, b=[1]")
    export_twice(folder, "wandb")
    (file,) = folder.glob("wandb/offline-run-*/*.wandb")
    assert b"test_accuracy" in file.read_bytes()


KILLED = """
import json, os, signal, sys, time
import psgdsim

def progress(_time, step, *_):
    if step == 2:
        time.sleep(1.1)  # what is known is written once a second
    if step == 4:
        os.kill(os.getpid(), signal.SIGKILL)

psgdsim.run(json.loads(sys.argv[1]), out=sys.argv[2], track="tensorboard", progress=progress)
"""


def test_a_run_that_is_killed_is_tracked_until_then(tiny: dict[str, Any], tmp_path: Path) -> None:
    pytest.importorskip("tensorboardX")
    scenario = json.dumps({**tiny, "max_steps": 9})
    ended = subprocess.run([sys.executable, "-c", KILLED, scenario, str(tmp_path / "run")], check=False, timeout=200)
    assert ended.returncode == -signal.SIGKILL
    end = time.monotonic() + 100
    while not (found := {step: value for tag, step, value in _scalars(tmp_path / "run") if tag == "loss"}):
        assert time.monotonic() < end
        time.sleep(0.1)
    assert 0 < len(found) < 9


def test_a_tracker_that_fails_is_one_warning(
    tiny: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "wandb.py").write_text("Settings = dict\ndef init(**_): raise RuntimeError('no\\nroom')")
    monkeypatch.syspath_prepend(tmp_path)
    said: list[str] = []
    run = psgdsim.run(tiny, out=tmp_path / "run", track="wandb", announce=said.append)
    assert run.summary["status"] == "completed"
    assert said == ["wandb has failed, and the run continues without it: no room"]
