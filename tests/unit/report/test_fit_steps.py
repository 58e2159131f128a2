"""Fits to the step times of a job."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import sized_scenario, star
from typer.testing import CliRunner

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.units import BANDWIDTH, TIME
from psgdsim.cli.app import app
from psgdsim.report.fidelity import StepFit, fit_steps
from psgdsim.report.fidelity.job.steps import read_steps
from psgdsim.scenario import read
from psgdsim.scenario.yaml.writer import write

JOB: dict[str, Any] = sized_scenario(
    "job", world_size=4, batch_size=8, max_steps=4,
    model={"kind": "sized", "parameters": 25_000_000, "layers": 1}, topology=star("10 Gbit/s", "0 s"),
    compute={"kind": "constant", "time": "1 s"}, evaluate={"every": None},
)  # fmt: skip
BUCKETS = ("model.layers=8", "strategy={kind: all_reduce, bucket_size: 1 B, chunk: 1 MiB}")


def _ring(workers: int, latency: float = 0.0) -> float:
    """Half a second of compute, then a ring of 800 Mbit at 2 Gbit/s."""
    return 0.5 + 2 * (workers - 1) * (0.4 / workers + latency)


def _values(fit: StepFit) -> tuple[float, float]:
    return TIME.parse(fit.settings["compute"]["time"]), BANDWIDTH.parse(fit.settings["topology"]["bandwidth"])


def test_the_command_writes_a_file_with_which_runs_take_the_fitted_times(tmp_path: Path) -> None:
    job, steps, machine = (tmp_path / name for name in ("job.yaml", "steps.csv", "machine.yaml"))
    job.write_text(write(JOB))
    steps.write_text("workers,step_s\n4,1.1\n1,0.5\n2,0.9\n2,0.8\n2,3\n")
    out = CliRunner().invoke(app, ["calibrate", str(job), "--from", str(steps), "-o", str(machine)]).stdout
    assert out == machine.read_text()
    assert re.search(r"# +2 +0\.9000 s +0\.9000 s +\+0\.0% +\+0\.0%\n", out)
    assert "workers=2: the median of 3 rows, from 0.8 to 3 s" in out
    assert "topology: {kind: star, bandwidth: 2 Gbit/s, latency: 0 s}" in out
    run = psgdsim.run(job, overrides=[f"include={machine}", "world_size=8"], out=tmp_path / "run")
    assert run.summary["time_s"] / 4 == pytest.approx(_ring(8), rel=1e-3)


def test_a_row_that_is_left_out_is_predicted_from_the_others_alone() -> None:
    fit = fit_steps(JOB, {1: 0.5, 2: 0.9, 4: 1.4}, overrides=["topology.bandwidth=null"])
    # Two rows determine the line through 0, 1 and 1.5 gradients sent.
    assert [row.left_out for row in fit.rows[1:]] == pytest.approx([1.1, 1.1], rel=1e-3)
    assert fit.rows[2].left_out_error == pytest.approx(1.1 / 1.4 - 1, rel=1e-2)


@pytest.mark.parametrize(
    ("override", "steps", "expected"),
    [
        ("strategy={kind: diloco, period: 4}", {1: 0.5, 2: 0.6}, (0.5, 2e9)),
        ("strategy.double_buffer=true", {1: 0.5, 4: 0.6}, (0.5, 2e9)),  # hidden at the scenario's bandwidth
        ("seed=0", {4: 1.6}, (1.0, 2e9)),
    ],
)
def test_a_fit_follows_the_scenario(override: str, steps: dict[int, float], expected: tuple[float, float]) -> None:
    assert _values(fit_steps(JOB, steps, overrides=[override], leave_out=False)) == pytest.approx(expected, rel=2e-3)


def test_buckets_overlap_with_the_backward_pass() -> None:
    first_bucket = 0.6 * (1 / 3 + 2 / 3 / 8)
    fit = fit_steps(JOB, {1: 0.6, 2: first_bucket + 0.8}, overrides=BUCKETS)
    assert _values(fit) == pytest.approx((0.6, 1e9), rel=2e-3)


def test_flat_rows_with_overlap_give_their_mean() -> None:
    """Either side of the point where overlap hides the exchange has its best line on the other side."""
    fit = fit_steps(JOB, {2: 1.48, 3: 1.29, 4: 1.47}, overrides=BUCKETS, leave_out=False)
    assert [row.fitted for row in fit.rows] == pytest.approx([1.4] * 3, rel=0.02)


def test_a_small_model_is_fitted_on_the_clock_of_the_large_one_and_keeps_its_stragglers() -> None:
    model = ["model={kind: quadratic, dim: 4}", "timed_as={parameters: 25000000, layers: 1}"]
    compute = "compute={kind: fixed_slow_set, time: 4 s, delay: 1 s, ranks: [0]}"
    fit = fit_steps(JOB, {1: 0.5, 2: 0.9}, overrides=[*model, compute])
    assert _values(fit) == pytest.approx((0.4, 2e9), rel=2e-3)
    assert fit.settings["compute"]["delay"] == "100 ms"


def test_four_rows_give_the_latency() -> None:
    fit = fit_steps(JOB, {workers: _ring(workers, 0.02) for workers in (1, 2, 3, 4)})
    assert _values(fit) == pytest.approx((0.5, 2e9), rel=2e-3)
    assert TIME.parse(fit.settings["topology"]["latency"]) == pytest.approx(0.02, rel=2e-3)


def test_four_rows_give_a_fixed_time_that_does_not_shrink_with_the_batch() -> None:
    steps = {1: 2.3, 2: 1.3, 3: 0.3 + 2 / 3 + 1.6 / 3, 4: 0.8 + 0.6}
    changes = ["global_batch_size=48", "hosts={ranks_per_host: 2, loopback: {bandwidth: null, latency: 0 s}}"]
    fit = fit_steps(JOB, steps, overrides=changes, leave_out=False)
    assert fit.settings["compute"]["rows"] == JOB["batch_size"]
    assert _values(fit) == pytest.approx((2 * 8 / 48, 2e9), rel=2e-3)
    assert fit.settings["strategy"] == {"kind": "all_reduce", "round_time": "300 ms"}


@pytest.mark.parametrize(
    ("override", "steps", "note"),
    [
        ("seed=0", {1: 0.5}, "No row uses the network between hosts"),
        ("seed=0", {2: 0.5}, "The rows do not determine the network's bandwidth"),
        ("seed=0", {2: 0.9, 3: 1.0}, "No row is of a single host"),
        ("seed=0", {1: 1.0, 2: 0.5}, "set global_batch_size"),
        ("seed=0", {1: 1.0, 2: 1.01}, "The bandwidth exceeds the scenario's 10 Gbit/s"),
        ("strategy.double_buffer=true", {2: 0.8, 3: 3.2 / 3}, "The compute time is only a bound"),
        ("hosts.ranks_per_host=2", {1: 0.5, 2: 0.9}, "bandwidth within a host 2 Gbit/s"),
    ],
)
def test_a_fit_says_what_its_rows_cannot_tell(override: str, steps: dict[int, float], note: str) -> None:
    assert note in str(fit_steps(JOB, steps, overrides=[override]))


def test_a_table_may_come_from_a_spreadsheet(tmp_path: Path) -> None:
    (file := tmp_path / "steps.csv").write_text("Step time (ms);Workers;note\r\n500,5;1;a\r\n900;2,0;b\r\n")
    assert read_steps(file, read(JOB)) == ({1: [0.5005], 2: [0.9]}, [])
    file.write_text("gpus;samples/s\n1;1\xa0562,5\n", encoding="utf-8")
    assert read_steps(file, read(JOB))[0] == {1: [8 / 1562.5]}


@pytest.mark.parametrize(
    ("title", "rate", "override", "formula"),
    [
        ("samples_per_s", 8, "seed=0", "8 samples x workers / samples_per_s."),
        ("Images/sec/GPU", 4, "seed=0", "8 samples / samples_per_s_per_gpu."),
        ("train_samples_per_second", 32, "global_batch_size=64", "64 samples / samples_per_s."),
        ("Throughput (tokens/s)", 4000, "compute.tokens=4000", "500 tokens (from compute.tokens) x workers / tokens"),
        ("tokens_per_s_per_gpu", 1600, "global_batch_size=64", "100 tokens (from compute.context) / workers / tokens"),
    ],
)
def test_a_throughput_becomes_a_time(tmp_path: Path, title: str, rate: int, override: str, formula: str) -> None:
    (file := tmp_path / "steps.csv").write_text(f"gpus,{title}\n2,{rate}\n")
    times, [how] = read_steps(file, read(JOB, ["compute={kind: flops, device: h100, context: 100}", override]))
    assert times == {2: [2.0]}
    assert formula in how


def test_a_row_may_have_more_workers_than_the_small_model_has_samples(tmp_path: Path) -> None:
    small = ["model={kind: mlp}", "data={kind: digits}", "timed_as={parameters: 25000000, layers: 1}"]
    (file := tmp_path / "steps.csv").write_text(f"gpus,samples_per_s\n1,16\n2048,{8 * 2048 / _ring(2048)}\n")
    fit = fit_steps(JOB, file, overrides=small)
    assert _values(fit) == pytest.approx((0.5, 2e9), rel=3e-3)
    assert "Converted: step_s = 8 samples x workers / samples_per_s." in fit.notes


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("workers,step_s\n", "steps.csv: expected at least one row"),
        ("workers,step_s\n1,0.5\n2.5,1\n", "steps.csv:3: workers: expected a whole number from 1 to 100000; got '2.5'"),
        ("workers,step_s\n1,0\n", "steps.csv:2: step_s: expected a time from 1 us"),
        ("gpus,samples_per_s\n2,0\n", "steps.csv:2: samples_per_s: expected a number from 1e-06"),
        ("gpus,tokens_per_s\n2,9\n", "tokens_per_s: expected a scenario that tells the tokens of a sample"),
        ("2,5000000\n", "steps.csv:1: step_s: expected a time"),
        ("# gpus,tokens_per_s\n2,9\n", "steps.csv: expected a header without #"),
        ("nodes,step_s\n1,1\n", "steps.csv:1: expected the header 'workers,step_s'; got 'nodes,step_s'"),
        ("workers,step_s\n3,1\n", "the row with 3 workers does not fit the scenario"),
    ],
)
def test_bad_rows_are_refused(tmp_path: Path, text: str, message: str) -> None:
    (file := tmp_path / "steps.csv").write_text(text)
    with pytest.raises(PsgdsimError, match=re.escape(message)):
        fit_steps(JOB, file, overrides=["strategy={kind: all_reduce, algorithm: hierarchical, group_size: 2}"])
