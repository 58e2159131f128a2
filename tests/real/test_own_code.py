"""Edited and unlisted modules in other processes."""

from __future__ import annotations

import importlib
import subprocess

import pytest
from harness.own_code import CODEC, HALVED, SCENARIO, bits, workspace, write

import psgdsim
from psgdsim.runs.results.identity import read_identity

pytestmark = pytest.mark.real

EXACT = {**SCENARIO, "execution": "exact", "checkpoint": {"every": "1 steps"}}


@pytest.fixture(autouse=True)
def _workspace(tmp_path):
    with workspace(tmp_path):
        write(own_part=CODEC)
        importlib.import_module("own_part")
        yield


def test_real_ranks_import_the_edited_code_of_an_unlisted_module():
    before = psgdsim.run(EXACT)
    write(own_part=HALVED)
    assert bits(psgdsim.run(EXACT, mode="real")) == bits(psgdsim.run(EXACT)) != bits(before)


def test_a_sweep_and_a_later_command_import_an_unlisted_module(bin_folder):
    [swept] = psgdsim.sweep(EXACT, jobs=2, out="sweep").runs
    alone = psgdsim.run(EXACT, out="run")
    assert bits(swept) == bits(alone)
    assert read_identity(swept.folder).key == read_identity(alone.folder).key
    command = [str(bin_folder / "psgdsim"), "resume", "../run", "--set", "max_steps=3"]
    done = subprocess.run(command, cwd="sweep", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_a_script_with_an_object_gives_other_processes_its_parts(bin_folder):
    write(
        train=f"{CODEC}\nimport psgdsim\nmodel = psgdsim.models.softmax_regression()\n"
        f"if __name__ == '__main__':\n    print(*psgdsim.sweep({SCENARIO}, model=model, jobs=2).table['status'])"
    )
    done = subprocess.run([str(bin_folder / "python"), "train.py"], capture_output=True, text=True, check=False)
    assert done.stdout == "completed\n", done.stderr
