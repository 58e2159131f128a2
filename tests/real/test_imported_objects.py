"""Scripts that give a model and data as objects, which other processes import by name."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

import psgdsim

pytestmark = pytest.mark.real

TOP = """
import sys
import numpy as np
import psgdsim
from psgdsim.data import Dataset
from psgdsim.models import softmax_regression

print("imported", file=open("imports.txt", "a"), flush=True)
psgdsim.register_model("of_the_script")(softmax_regression)
SCENARIO = {scenario}
inputs = np.random.default_rng({seed}).normal(size=(80, 4)).astype(np.float32)
targets = (inputs[:, 0] > 0).astype(np.int32)
model, data = softmax_regression(), Dataset(inputs[:60], targets[:60], inputs[60:], targets[60:], 2)
"""
GUARD = 'if __name__ == "__main__":\n'
REAL = 'psgdsim.run(SCENARIO, model=model, data=data, mode="real", out="real")\n'


@pytest.fixture
def script(tiny, tmp_path, bin_folder):
    """Return a function that runs a script in a folder of its own."""
    del tiny["model"], tiny["data"]
    tiny |= {"world_size": 2, "execution": "exact", "checkpoint": {"every": "2 steps"}, "real": {"record": "order"}}

    def run(end: str, seed: str = "0") -> subprocess.CompletedProcess[str]:
        (tmp_path / "train.py").write_text(TOP.format(scenario=tiny, seed=seed) + end)
        return call([bin_folder / "python", "train.py"], tmp_path)

    return run


def call(command: list[object], folder: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(list(map(str, command)), cwd=folder, capture_output=True, text=True, check=False)


def test_real_mode_jobs_and_later_commands_import_the_objects_of_a_script(script, tmp_path, bin_folder):
    done = script(
        f"{GUARD}    {REAL}"
        '    psgdsim.run(SCENARIO, model=model, data=data, out="sim")\n'
        '    psgdsim.sweep(SCENARIO, model=model, data=data, seeds=2, jobs=2, out="sweep")\n'
    )
    assert done.returncode == 0, done.stderr
    runs = [psgdsim.load_run(tmp_path / name) for name in ("real", "sim", "sweep/seed=1")]
    assert len({run.summary["params_sha256"] for run in runs}) == 1
    assert "train.model" in (tmp_path / "sim/scenario.yaml").read_text()
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    for command in ("replay ../real", "export ../sim --to safetensors --out x", "resume ../sim --set max_steps=6"):
        done = call([bin_folder / "psgdsim", *command.split()], elsewhere)
        assert done.returncode == 0, done.stderr
        assert "has changed" not in done.stdout + done.stderr
    assert psgdsim.load_run(tmp_path / "sim").summary["steps"] == 6


@pytest.mark.parametrize(
    "end",
    [REAL, f"{GUARD}    pass\n{REAL}", f"{GUARD}    model = softmax_regression()\n    {REAL}"],
    ids=["no guard", "beside the guard", "made under the guard"],
)
def test_a_script_that_cannot_be_imported_is_refused_and_not_run_again(script, tmp_path, end):
    last = script(end).stderr.splitlines()[-1]
    assert "real mode needs other processes, but they cannot import what was given as model=" in last
    assert 'if __name__ == "__main__":' in last
    assert (tmp_path / "imports.txt").read_text() == "imported\n"


def test_a_script_that_also_runs_beside_its_guard_starts_no_run_when_it_is_imported(script, tmp_path):
    done = script(f'psgdsim.run(SCENARIO, model=model, data=data, overrides="max_steps=0")\n{GUARD}    {REAL}')
    assert "train starts a run when it is imported" in done.stderr.splitlines()[-1]
    assert len(list((tmp_path / "runs").iterdir())) == 1


COUNTING = """
from dataclasses import replace
plain, shapes = model, {}

def apply(params, inputs):
    shapes[inputs.shape] = shapes.get(inputs.shape, 0) + 1
    return plain.apply(params, inputs)

model = replace(plain, apply=apply)
"""


def test_an_object_that_a_simulation_has_used_is_still_the_imported_one(script, tmp_path):
    sweep = 'psgdsim.sweep(SCENARIO, model=model, data=data, seeds=3, jobs=2, out="sweep", announce=print)'
    done = script(
        f'{COUNTING}{GUARD}    psgdsim.run(SCENARIO, model=model, data=data, out="sim")\n'
        f"    assert shapes\n    {REAL}    {sweep}\n    {sweep}\n"
        '    shapes[1] = 1\n    psgdsim.run(SCENARIO, model=model, data=data, mode="real")\n'
    )
    assert "3 of 3 runs are there already" in done.stdout, done.stderr
    assert "one by one" not in done.stdout
    assert len({psgdsim.load_run(tmp_path / name).summary["params_sha256"] for name in ("sim", "real")}) == 1
    assert "they import another train.model" in done.stderr.splitlines()[-1]


def test_data_that_each_import_draws_anew_is_never_replaced_by_another_draw(script, tmp_path):
    done = script(
        f'{GUARD}    psgdsim.run(SCENARIO, model=model, data=data, out="sim")\n'
        '    psgdsim.sweep(SCENARIO, model=model, data=data, out="sweep", announce=print)\n'
        f"    {REAL}",
        seed="None",
    )
    assert "one by one in this process" in done.stdout
    assert len({psgdsim.load_run(tmp_path / name).summary["params_sha256"] for name in ("sim", "sweep/run")}) == 1
    assert "they import another train.data than this process has" in done.stderr.splitlines()[-1]
