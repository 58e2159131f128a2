"""Methods that update numpy's arrays or PyTorch's tensors in place give the same results in both modes."""

from __future__ import annotations

import pytest
from own_parts.naive_methods import curve, scenario

import psgdsim

pytestmark = pytest.mark.real

IN_NUMPY = ["naive_tracking", "naive_async", "naive_ef21", "naive_scaffold", "naive_diloco"]


@pytest.mark.parametrize("kind", [*IN_NUMPY, pytest.param("naive_lion", marks=pytest.mark.extra)])
def test_every_evaluation_equals_that_of_real_mode(kind, tmp_path):
    if kind not in IN_NUMPY:
        pytest.importorskip("torch")
    simulated, real = (psgdsim.run(scenario(kind), mode=mode, out=tmp_path / mode) for mode in ("sim", "real"))
    losses = curve(real)["train_loss"]
    assert losses == sorted(set(losses), reverse=True)
    assert len(losses) == 4
    assert curve(simulated) == curve(real)
    assert simulated.summary["bytes"]["sent"] == real.summary["bytes"]["sent"]


def test_a_real_run_resumes_with_the_arrays_that_it_has_saved(tmp_path):
    kind = "naive_tracking"  # its state has 64-bit arrays, which it changes in place
    saved = scenario(kind, max_steps=6, checkpoint={"every": "3 steps"})
    resumed = psgdsim.resume(psgdsim.run(saved, mode="real", out=tmp_path / "real").folder, overrides="max_steps=12")
    whole = psgdsim.run(scenario(kind), out=tmp_path / "sim")
    assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]


def test_a_record_replays_a_kernel_that_works_in_place(tmp_path):
    run = psgdsim.run(scenario("naive_ef21", real={"record": "hashes"}), mode="real", out=tmp_path / "real")
    assert psgdsim.replay(run.folder).params_sha256 == run.summary["params_sha256"]
