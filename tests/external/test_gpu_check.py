"""The trials of `psgdsim doctor --gpu`, really run, with the CPU in the place of a GPU."""

from __future__ import annotations

import pytest

from psgdsim.runs.gpu_check import checks
from psgdsim.runs.gpu_check.trials import GpuTrial

torch = pytest.importorskip("torch")

pytestmark = pytest.mark.real

ENGINE = "gloo"


def test_all_trials_equal_the_simulation():
    trials = checks.device_trials("cpu", ENGINE)
    *verdicts, of_collectives = checks.check_trials(trials, num_gpus=0)
    assert [each[1:3] for each in verdicts] == [("works", "on cpu, within 0 of the CPU")] * 6
    assert of_collectives[:3] == ("all collectives on gloo", "works", "on cpu, exact at odd lengths")


@pytest.mark.skipif(torch.cuda.is_available(), reason="PyTorch has a GPU")
def test_a_pytorch_without_the_gpu_is_named_with_its_fix():
    [verdict] = checks.check_trials([GpuTrial("PyTorch", "real", "cuda")], num_gpus=1)
    assert (verdict.name, verdict.status) == ("PyTorch, real mode", "fails")
    assert "device: PyTorch cannot use 'cuda'" in verdict.detail
    assert verdict.advice == checks.devices.advice_for_torch()
