"""`psgdsim doctor --gpu`, with trials that are not really run."""

from __future__ import annotations

import importlib.util
import json
import subprocess
import sys

import numpy as np
import pytest
from typer.testing import CliRunner

from psgdsim.base.errors import PsgdsimError
from psgdsim.cli.app import app
from psgdsim.runs.gpu_check import checks, trials
from psgdsim.runs.gpu_check.trials import GpuTrial, TrainedParams

CPU = TrainedParams({"w": np.array([2.0, -4.0])}, ["cpu"])
JAX = GpuTrial("jax", "sim", "cuda")


def on_gpu(last):
    return TrainedParams({"w": np.array([2.0, last])}, ["gpu 0 (stand-in)"])


@pytest.fixture
def doctor(monkeypatch):
    """Return a function that runs the command with some GPUs, on which the jax simulation gives `of_jax()`."""

    def run(visible, *arguments, of_jax=lambda: on_gpu(-4.0), has_torch=True):
        def train(trial, _folder):
            return CPU if trial.device == "cpu" else of_jax() if trial == JAX else on_gpu(-4.0)

        find = importlib.util.find_spec
        monkeypatch.setattr(
            importlib.util, "find_spec", lambda name: has_torch or None if name == "torch" else find(name)
        )
        monkeypatch.setattr(checks, "train", train)
        monkeypatch.setattr(checks.cuda_packages, "clashing_packages", list)
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
        return CliRunner().invoke(app, ["doctor", "--gpu", *arguments])

    return run


def statuses(result):
    return [check["status"] for check in json.loads(result.stdout)["checks"]]


def test_with_one_gpu_nccl_is_skipped(doctor):
    result = doctor("0")
    works = "works    on gpu 0 (stand-in), within 0 of the CPU"
    skipped = "skipped  NCCL needs a GPU for each of 2 ranks; there"
    assert result.exit_code == 0
    assert result.stdout.splitlines() == [
        "CUDA packages               works    none overwrites another",
        f"jax, simulation             {works}",
        f"PyTorch, simulation         {works}",
        f"jax, real mode              {works}",
        f"PyTorch, real mode          {works}",
        f"jax, real mode on nccl      {skipped}",
        f"{'':37}is 1",
        f"PyTorch, real mode on nccl  {skipped}",
        f"{'':37}is 1",
        f"all collectives on nccl     {skipped}",
        f"{'':37}is 1",
    ]


def test_without_pytorch_only_jax_over_tcp_is_tried(doctor):
    result = doctor("0,1", "--json", has_torch=False)
    assert statuses(result) == ["works", "works", "skipped", "works", *["skipped"] * 4]


def test_a_crash_hides_no_other_check(doctor):
    def crash():
        raise PsgdsimError("killed by SIGSEGV")

    result = doctor("0,1", "--json", of_jax=crash)
    assert statuses(result) == ["works", "fails", *["works"] * 6]
    assert str(result.exception) == "1 problem found"


@pytest.mark.parametrize(
    ("visible", "arguments", "said"),
    [("", [], "has no NVIDIA GPU"), ("0", ["ring_8nodes"], "expected no FILE, --hosts or --set")],
)
def test_gpu_check_refuses_a_missing_gpu_or_extra_arguments(doctor, visible, arguments, said):
    result = doctor(visible, *arguments)
    assert isinstance(result.exception, PsgdsimError)
    assert said in str(result.exception)


@pytest.mark.parametrize(
    ("found", "status", "detail"),
    [
        (on_gpu(-4.002), "works", "on gpu 0 (stand-in), within 0.0005 of the CPU"),
        (on_gpu(-4.1), "differs", "by 0.025 from the CPU, on gpu 0 (stand-in)"),
        (on_gpu(np.nan), "differs", "by nan from the CPU, on gpu 0 (stand-in)"),
        (CPU, "fails", "it has computed on the CPU"),
    ],
)
def test_a_trial_is_compared_with_the_cpu(found, status, detail):
    verdict = checks.compare(JAX, found, CPU)
    assert (verdict.status, verdict.detail, verdict.is_problem) == (status, detail, status != "works")


def test_the_engine_is_a_key_of_the_scenario():
    assert GpuTrial("jax", "real", "cuda", "nccl").scenario()["real"] == {"collectives": "nccl"}


@pytest.mark.real
@pytest.mark.parametrize(
    ("code", "cause"),
    [
        ("import os; print('first\\nlast', flush=True); os.kill(os.getpid(), 9)", "killed by SIGKILL; last"),
        ("raise SystemExit(3)", "exit code 3"),
        ("import time; time.sleep(60)", "it has not ended after 1 s"),
    ],
)
def test_the_cause_of_a_dead_or_hanging_trial(monkeypatch, tmp_path, code, cause):
    def start(*_, variables, **streams):
        return subprocess.Popen([sys.executable, "-S", "-c", code], **streams)

    monkeypatch.setattr(trials, "start_module", start)
    monkeypatch.setattr(trials, "TIMEOUT", 1 if "sleep" in code else 60)
    with pytest.raises(PsgdsimError, match=f"^{cause}$"):
        trials.train(JAX, tmp_path / "trial")
