"""A run of `gradient_coding` from release `8e7a870`, whose default `code_seed` was 0 for every seed."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import psgdsim


def test_old_bernoulli_run_resumes_twice_with_its_original_placement(tmp_path):
    folder = shutil.copytree(Path(__file__).with_name("bernoulli_run"), tmp_path / "run")
    remarks = psgdsim.resume(folder, overrides={"max_steps": 4}).summary["remarks"]
    assert any("with the placement of seed 0" in remark for remark in remarks)
    summary = psgdsim.resume(folder, overrides={"max_steps": 6}).summary
    # That release's results after six steps.
    assert (summary["time_s"], summary["final"]["train_loss"]) == pytest.approx((0.1356832, 0.564859), rel=1e-5)
