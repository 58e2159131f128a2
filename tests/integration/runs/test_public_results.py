"""Public functions return the classes that print and plot themselves, never the plain data of the lower layers."""

from __future__ import annotations

import inspect
import pkgutil

import pytest
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.comparisons import Comparison
from psgdsim.sweeps import SweepResult

TINY = small_scenario(
    "tiny", world_size=2, batch_size=1, max_steps=2,
    checkpoint={"every": "2 steps"}, model={"kind": "quadratic", "dim": 2}, data={"kind": "none"},
    topology=star("1 Gbit/s", "50 us"),
)  # fmt: skip


def test_new_reused_loaded_and_resumed_runs_are_public(tmp_path):
    new, reused = (psgdsim.run(TINY, out=tmp_path / "run", quiet=True) for _ in range(2))
    for run in (new, reused, psgdsim.load_run(new), psgdsim.resume(new, overrides="max_steps=4", quiet=True)):
        assert type(run) is psgdsim.RunResult
        assert repr(run).startswith("RunResult(")
        assert "<table" in run._repr_html_()


def test_a_sweep_its_runs_and_its_comparison_are_public(tmp_path):
    new = psgdsim.sweep(TINY, seeds=2, out=tmp_path, jobs=1, quiet=True)
    assert psgdsim.load_sweep(new) is new
    for sweep in (new, psgdsim.load_sweep(tmp_path)):
        assert type(sweep) is SweepResult
        assert {type(run) for run in (*sweep, *sweep.runs, sweep[0])} == {psgdsim.RunResult}
        assert "2 runs" in repr(sweep)
    assert type(psgdsim.compare(new)) is Comparison


@pytest.mark.parametrize("name", ["run", "resume", "load_run", "sweep", "load_sweep", "compare"])
def test_a_public_function_names_its_result_and_can_be_sent_to_a_process_pool(name):
    function = getattr(psgdsim, name)
    assert inspect.signature(function).return_annotation in ("RunResult", "SweepResult", "Comparison")
    assert pkgutil.resolve_name(f"{function.__module__}:{function.__qualname__}") is function
