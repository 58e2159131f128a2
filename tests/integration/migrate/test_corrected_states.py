"""Runs whose states have another form since their parts are fitted together, and large buffers keep counting.

`corrected_states_of_1ec7c1b.tar.xz` has four steps of two real runs with a second error feedback, and of a PyTorch
module whose integer buffer begins at 2**21, in both modes.
"""

from __future__ import annotations

import sys

import pytest
from builders import archives

import psgdsim


@pytest.fixture(autouse=True)
def _archive(tmp_path, monkeypatch):
    monkeypatch.chdir(archives.unpack("corrected_states_of_1ec7c1b", tmp_path))
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("counting", None)


@pytest.mark.real
@pytest.mark.parametrize("name", ["feedback_around_dgc", "feedback_in_ef21"])
def test_a_real_run_continues_with_one_error_feedback(name):
    said = []
    run = psgdsim.resume(name, overrides="max_steps=30", announce=said.append)
    assert f"{name}: resumes after step 4" in said
    assert run.summary["final"]["train_loss"] < 0.7


@pytest.mark.extra
@pytest.mark.parametrize("name", ["counting_sim", pytest.param("counting_real", marks=pytest.mark.real)])
def test_a_large_buffer_keeps_its_count(name):
    pytest.importorskip("torch")
    __import__("counting")
    assert psgdsim.load_run(name).module().seen.item() == 2**21 + 4
    weights = {"model.weights": name, "max_steps": 1}
    assert psgdsim.run(f"{name}/scenario.yaml", overrides=weights, out="next").module().seen.item() == 2**21 + 5
    assert psgdsim.resume(name, overrides="max_steps=6").module().seen.item() == 2**21 + 6
