"""A simulation whose calls have changed is computed again from its start, and keeps its results until that succeeds.

`simulations_of_0_10_0.tar.xz` has three runs of two steps: a plain ring, one of 17 ranks with `double_buffer`, and an
elastic one with a crash. `bernoulli_run` is of 0.17, whose `code_seed` was 0 for every seed. `lossy_run` is of 0.21,
which stored a `segment` of 1,460 bytes for each loss.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from builders import archives

import psgdsim
from psgdsim.errors import PsgdsimError
from psgdsim.sim.simulation import Simulation

HERE = Path(__file__).parent


@pytest.fixture
def old(tmp_path):
    archives.unpack("simulations_of_0_10_0", tmp_path)
    for name in ("bernoulli_run", "lossy_run"):
        shutil.copytree(HERE / name, tmp_path / name)
    return tmp_path


@pytest.mark.parametrize("name", ["ring", "double", "drop", "bernoulli_run", "lossy_run"])
def test_an_extended_run_equals_a_new_one_and_is_computed_again_once(old, name):
    new = psgdsim.run(old / name / "scenario.yaml", overrides="max_steps=6", out=old / "new").summary
    for steps, num_notices in ((4, 1), (6, 0)):
        said = []
        extended = psgdsim.resume(old / name, overrides={"max_steps": steps}, announce=said.append).summary
        assert sum("computed from the start" in line for line in said) == num_notices
        assert sum("resumes after step" in line for line in said) == 1 - num_notices
    assert (extended["time_s"], extended["params_sha256"]) == (new["time_s"], new["params_sha256"])


def test_a_run_keeps_the_default_that_it_began_with(old):
    summary = psgdsim.resume(old / "bernoulli_run", overrides="max_steps=6").summary
    assert any("strategy: the run continues with the values in" in line for line in summary["remarks"])
    # That release's results after six steps.
    assert (summary["time_s"], summary["final"]["train_loss"]) == pytest.approx((0.1356832, 0.564859), rel=1e-5)


@pytest.mark.parametrize("error", [PsgdsimError("out of luck"), KeyboardInterrupt()], ids=["error", "interrupt"])
def test_the_saved_results_stay_if_the_new_computation_fails(old, monkeypatch, error):
    def contents():
        return {path: path.read_bytes() for path in (old / "ring").rglob("*") if path.is_file()}

    def fail(_simulation):
        raise error

    before = contents()
    monkeypatch.setattr(Simulation, "run", fail)
    with pytest.raises(type(error)):
        psgdsim.resume(old / "ring", overrides="max_steps=4")
    assert before.items() <= contents().items()
    assert psgdsim.load_run(old / "ring").summary["steps"] == 2
