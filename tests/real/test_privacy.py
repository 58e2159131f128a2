"""Real private runs: their noise is secret, and their folders hold nothing else that depends on a client."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
from builders.private_study import FEDAVG, STATED, private_study, write_patients
from builders.scenarios import PATIENT
from builders.site_files import set_cell

import psgdsim
from psgdsim.base.io import file_list
from psgdsim.cli import main
from psgdsim.core import run_checkpoints
from psgdsim.core.privacy import PrivacyAccountant
from psgdsim.errors import PsgdsimError
from psgdsim.real import last_steps
from psgdsim.report import plot_accuracy
from psgdsim.runs.restarts import last_checkpoint

pytestmark = pytest.mark.real

SAVED = {"checkpoint": {"every": "2 steps"}, **PATIENT}
EPSILON = PrivacyAccountant(0.5, 2.0, 1e-6).epsilon

PROCESS = re.compile(r"process \d+")


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def without_models(run):
    """Return the text of each file of a run, without the noisy models and the process IDs."""
    texts = {}
    for path in filter(Path.is_file, run.folder.rglob("*")):
        if path.suffix == ".safetensors":
            state = run_checkpoints.load_lazily(run.folder, int(path.stem.removeprefix("step-")))
            text = repr([[rank | {"state": None} for rank in state.ranks.values()], list(state.evals)])
        elif path.name == "summary.json":
            text = json.dumps(run.summary | {"params_sha256": None})
        else:
            text = "" if path.name in ("params.npz", file_list.FILE) else "\n" + path.read_text(encoding="latin-1")
        texts[path.relative_to(run.folder).as_posix()] = PROCESS.sub("", text)
    return texts


@pytest.mark.parametrize("has_sites", [False, True], ids=["one table", "sites"])
def test_the_folders_of_neighbouring_data_differ_only_in_the_noisy_models(has_sites):
    def run(name, num_rows, income):
        data = write_patients(path := Path("south.csv"), ("Ann", name), num_rows)
        set_cell(path, "income", income)
        if has_sites:
            write_patients(Path("north.csv"))
            data |= {"path": "${site}.csv", "sites": ["north", "south"]}
        in_epochs = {"epochs": 2, "max_steps": None, "evaluate": {}, "checkpoint": {"every": "1 epoch"}}
        return psgdsim.run(private_study(data, world_size=2, **PATIENT | in_epochs), mode="real", out=name)

    first, second = run("Bob", 20, "1000"), run("Jane", 45, "")
    assert without_models(first) == without_models(second)
    listed = {entry.modified_ns for entry in file_list.read_list(first.folder).values()}
    assert len(listed | {path.stat().st_mtime_ns for path in first.folder.rglob("*")}) == 1
    assert (first.summary["privacy"]["epsilon"], len(first.steps["step"])) == (EPSILON(4), 0)
    said = []
    psgdsim.save_model(second.folder, "model", announce=said.append)
    assert not any("not private" in line for line in said)
    assert b"Jane" not in Path("model").read_bytes()
    assert psgdsim.resume(second.folder, overrides=["epochs=3"]).summary["final"]["epsilon"] == EPSILON(6)


def test_the_noise_has_its_size_and_does_not_follow_from_the_seed():
    still = {"model": {"kind": "quadratic", "dim": 4000, "weights": "zeros"}, "world_size": 2, **PATIENT}
    scenario = private_study({"kind": "none", "num_samples": 40}, **still)
    runs = [psgdsim.run(scenario, mode=mode) for mode in ("real", "real", "sim")]
    noises = [np.concatenate([np.ravel(array) for array in run.params.values()]) for run in runs]
    assert np.std(noises, axis=1) == pytest.approx([4**0.5 * 2.0 / (0.5 * 2)] * 3, rel=0.1)
    np.testing.assert_allclose(np.corrcoef(noises), np.eye(3), atol=0.1)


def test_repeated_rounds_spend_the_budget():
    budget = {"target": {"metric": "epsilon", "value": EPSILON(7)}}
    study = private_study(write_patients(Path("rows.csv")), world_size=2, **SAVED, **budget)
    psgdsim.run(study, mode="real", out="run")
    Path("run/checkpoints/step-4.safetensors").unlink()  # as after a kill, rounds 3 and 4 must be made again
    shutil.copytree("run", "seeded")
    with pytest.raises(PsgdsimError, match="max_time: the rounds in 9 s"):
        psgdsim.resume("run", overrides=["max_steps=20", "max_time=9 s"])
    run = psgdsim.resume("run", overrides=["max_steps=20"])
    assert (run.summary["steps"], run.summary["privacy"]["repeated_rounds"]) == (5, 2)
    assert run.summary["privacy"]["epsilon"] == run.summary["final"]["epsilon"] == EPSILON(7)
    assert json.loads(Path("run/meaning.json").read_bytes())["stages"][0]["rounds"] == 7
    Path("seeded/checkpoints/rounds.json").unlink()
    with pytest.raises(PsgdsimError, match="the run began with seeded noise"):
        psgdsim.resume("seeded", overrides=["max_steps=20"])


def test_a_restart_counts_its_rounds_and_leaves_no_time():
    faults = [{"kind": "crash", "rank": 2, "at_step": 4, "restart_after": "1 ms"}]
    real = PATIENT["real"] | {"emulate": "user", "restarts": 1}
    study = private_study(write_patients(Path("rows.csv")), world_size=2, faults=faults, **SAVED | {"real": real})
    run = psgdsim.run(study, mode="real", out="run")
    assert (run.summary["steps"], len(run.summary["resumed"])) == (4, 1)
    assert run.summary["privacy"]["epsilon"] == EPSILON(4 + run.summary["privacy"].get("repeated_rounds", 0))
    assert (run.summary["time_s"], "restarts" in run.summary, np.isnan(run.evals["time"]).all()) == (None, False, True)


@pytest.mark.parametrize("stop", ["SIGINT", "SIGKILL"], ids=["Ctrl-C", "kill"])
def test_an_interrupted_run_saves_its_last_round_without_measurements(stop):
    keys = {"max_steps": 10**5, "checkpoint": {"every": "50 steps"}, **PATIENT}
    Path("study.json").write_text(json.dumps(private_study(write_patients(Path("rows.csv")), world_size=2, **keys)))
    folder, command = Path("run"), [sys.executable, "-m", "psgdsim", "run", "study.json", "--mode", "real"]
    with subprocess.Popen([*command, "--out", folder]) as process:
        while process.poll() is None and not run_checkpoints.saved_steps(folder):
            time.sleep(0.05)
        process.send_signal(signal.Signals[stop])
    state, reached = last_steps.merge_into_checkpoint(folder, last_checkpoint(folder))
    assert state.step >= max(50, reached)
    [log] = [rank["log"] for rank in state.ranks.values()]
    assert {name for name, value in log["rows"][-1].items() if value} == {"rank", "step"}
    assert not any([*log["seconds"], log["sent_nbytes"], *(row["time"] for row in state.evals)])
    assert not [path for path in folder.rglob("*") if path.is_file() and b"clipped" in path.read_bytes()]
    resumed = psgdsim.resume(folder, overrides=[f"max_steps={state.step + 2}"])
    assert (resumed.summary["steps"], resumed.summary["resumed"][0]["after_step"]) == (state.step + 2, state.step)


def test_public_test_samples_are_scored_and_all_tools_read_the_run(capsys):
    write_patients(Path("public.csv"))
    data = write_patients(Path("rows.csv")) | {"test_path": "public.csv", **STATED}
    strategy = FEDAVG | {"privacy": FEDAVG["privacy"] | {"public": ["test"]}}
    study = private_study(data, world_size=2, strategy=strategy, **PATIENT)
    final = psgdsim.run(study, mode="real", out="run").summary["final"]
    assert (final["train_loss"], final["test_loss"] > 0) == (None, True)
    with pytest.raises(PsgdsimError, match="records no bytes"):
        plot_accuracy({"run": psgdsim.load_run("run")}, x="bytes")
    psgdsim.run(study, out="sim")
    readers = ["report run", "report run sim", "compare run sim", "plot run", "plot run --x epsilon", "status run"]
    refused = ["explain run", "plot run --x bytes", "plot run --kind breakdown", "compare run sim --target 0.3"]
    for command, code in (dict.fromkeys(readers, 0) | dict.fromkeys(refused, 1)).items():
        with pytest.raises(SystemExit) as ended:
            main(command.split())
        assert ended.value.code == code, (command, capsys.readouterr())
    assert "diverged" not in Path("report.html").read_text(encoding="utf-8")
