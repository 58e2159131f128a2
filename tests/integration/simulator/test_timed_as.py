"""`timed_as`: the clock of a `sized` run, and the values of the scenario's own model in that order of events."""

from __future__ import annotations

import inspect
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import matplotlib.pyplot as plt
import numpy as np
import pytest
from typer.testing import CliRunner

import psgdsim
from psgdsim.base.errors import CodecError, ScenarioError
from psgdsim.cli.app import app
from psgdsim.core.trace import Outcome
from psgdsim.explanations import explain, what_if
from psgdsim.report.plots.dispatch import plot
from psgdsim.runs.retiming import retime
from psgdsim.scenario import read
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_clock, run_sim
from psgdsim.sim.skipping import StepSkipper
from psgdsim.strategies.base import strategies

LARGE = {"parameters": 1_000_003, "dtype": "bfloat16", "layers": 3, "width": 128}
TIMED = f"timed_as={json.dumps(LARGE)}"
SIZED = [f"model={json.dumps({'kind': 'sized', **LARGE})}", "data={kind: none, num_samples: 1437}"]
ASYNC = "strategy={kind: parameter_server, sync: async}"
CRASH = "faults=[{kind: crash, rank: 1, at_step: 2, restart_after: 3 ms}]"

CASES = {
    "ring": ["trace=steps"],
    "buckets": ["strategy.bucket_size=500 kB"],
    "power_sgd": ["codec={kind: error_feedback, codec: {kind: power_sgd}}", "codec_rate=1 GB/s"],
    "straggler": [
        "strategy={kind: streaming_diloco, period: 3}",
        "faults=[{kind: slow, rank: 2, factor: 50, at: 0 s}]",
    ],
    "max_time": ["strategy={kind: diloco, period: 2}", "max_time=300 ms", "max_steps=9"],
    "async": [ASYNC, "codec={kind: error_feedback, codec: {kind: top_k, ratio: 0.1}}", "server_rate=1 GB/s"],
    "crash": [ASYNC, "strategy.on_peer_loss=drop", CRASH],
    "churn": ["strategy.on_peer_loss=drop", CRASH],
    "checksums": ["strategy={kind: coded_shuffle, redundancy: 2}", "max_steps=1"],
    "ad_psgd": ["strategy={kind: ad_psgd}", "world_size=4"],
    "decoupled": ["strategy={kind: decoupled_diloco, period: 2, fragments: 2}"],
}


def simulate(scenario: dict[str, Any], *changes: str) -> Outcome:
    outcome = run_sim(build(read(scenario, changes)))
    assert outcome.error is None, outcome.error
    return outcome


def clock_of(outcome: Outcome) -> list[Any]:
    """Return everything about a run but its values."""
    rows = [{name: value for name, value in row.items() if name != "loss"} for row in outcome.rows]
    return [outcome.time, rows, outcome.links, [(report.events, report.staleness) for report in outcome.reports]]


def values_of(outcome: Outcome) -> list[Any]:
    evals = [{name: value for name, value in row.items() if name != "time"} for row in outcome.evals]
    return [[row.get("loss") for row in outcome.rows], evals, [report.digest for report in outcome.reports]]


@pytest.mark.parametrize("changes", CASES.values(), ids=CASES)
def test_the_clock_is_that_of_the_sized_run(tiny: dict[str, Any], changes: list[str]) -> None:
    timed, large = simulate(tiny, *changes, TIMED), simulate(tiny, *changes, *SIZED)
    assert clock_of(timed) == clock_of(large) == clock_of(run_clock(build(read(tiny, [*changes, TIMED]))))
    assert 0 < timed.evals[-1]["train_loss"] < 3


@pytest.mark.parametrize("name", ["ring", "buckets", "power_sgd", "straggler"])
def test_values_that_do_not_depend_on_time_stay_the_same(tiny: dict[str, Any], name: str) -> None:
    assert values_of(simulate(tiny, *CASES[name], TIMED)) == values_of(simulate(tiny, *CASES[name]))


NEEDS = {
    "decoupled_diloco": ["strategy.period=2", "strategy.fragments=1"],
    "gradient_coding": ["strategy.stragglers=1"],
    "streaming_diloco": ["strategy.period=3"],
}
READS_VALUES = ("lag", "laq", "lasg", "coded_shuffle")


def as_quadratic(tiny: dict[str, Any], *changes: str) -> tuple[Outcome, Outcome]:
    """Return a plain run, and one that is paired with a model whose messages are just as large."""
    quadratic = ["model={kind: quadratic, dim: 16}", "data={kind: none, num_samples: 64}", "world_size=4", *changes]
    experiment = build(read(tiny, [*quadratic, "timed_as={parameters: 16, layers: 1, width: 16}"]))

    class Same:
        def task(self, small: Any) -> Any:
            return small

    paired = run_sim(replace(experiment, large=Same()))
    assert paired.error is None, paired.error
    return simulate(tiny, *quadratic), paired


BUILT_IN = [part.name for part in strategies if part.module.startswith("psgdsim.strategies.")]


@pytest.mark.parametrize("kind", [name for name in BUILT_IN if name not in READS_VALUES])
def test_with_equal_sizes_the_pairing_changes_nothing(tiny: dict[str, Any], kind: str) -> None:
    period = ["strategy.period=2"] * ("period" in inspect.signature(strategies[kind].factory).parameters)
    plain, paired = as_quadratic(tiny, f"strategy={{kind: {kind}}}", *period, *NEEDS.get(kind, ()))
    assert (clock_of(paired), values_of(paired)) == (clock_of(plain), values_of(plain))


@pytest.mark.parametrize(
    "changes",
    [
        CASES["crash"],
        [
            ASYNC,
            "strategy.on_peer_loss=drop",
            "faults=[{kind: crash, rank: 2, mtbf: 10 ms, mttr: 2 ms}]",
            "max_steps=12",
        ],
        [
            "strategy={kind: fedavg, timeout: 4 ms, quorum: 0.5, local_steps: 1}",
            "faults=[{kind: byzantine, ranks: [0]}]",
        ],
    ],
)
def test_crashes_and_timeouts_reach_the_values(tiny: dict[str, Any], changes: list[str]) -> None:
    plain, paired = as_quadratic(tiny, *changes)
    assert (clock_of(paired), values_of(paired)) == (clock_of(plain), values_of(plain))


def test_timed_as_with_the_actual_model_size_changes_nothing(tiny: dict[str, Any]) -> None:
    plain, timed = simulate(tiny, ASYNC), simulate(tiny, ASYNC, f"timed_as.parameters={65 * 8 + 9 * 10}")
    assert (clock_of(timed), values_of(timed)) == (clock_of(plain), values_of(plain))


@pytest.mark.parametrize("name", ["ring", "crash"])
def test_a_resumed_run_equals_an_uninterrupted_one(tiny: dict[str, Any], name: str, tmp_path: Path) -> None:
    changes = [*CASES[name], TIMED, "checkpoint.every=3 steps"]
    whole = psgdsim.run(tiny, out=tmp_path / "whole", overrides=[*changes, "max_steps=8"])

    def interrupt(_time: float, step: int, *_: Any) -> None:
        if step == 5:
            raise RuntimeError("interrupted")

    psgdsim.run(tiny, out=tmp_path / "cut", overrides=[*changes, "max_steps=8"], progress=interrupt, check=False)
    resumed = psgdsim.resume(tmp_path / "cut")
    for key in ("time_s", "bytes", "final", "params_sha256"):
        assert resumed.summary[key] == whole.summary[key]
    np.testing.assert_array_equal(resumed.steps["loss"], whole.steps["loss"])


@pytest.mark.parametrize("changes", [[], [ASYNC]])
def test_a_target_ends_the_run(tiny: dict[str, Any], changes: list[str]) -> None:
    changes = [*changes, TIMED, "evaluate.every=1 step", "max_steps=6"]
    third = simulate(tiny, *changes).evals[2]
    ended = simulate(tiny, *changes, f"target={{metric: train_loss, value: {third['train_loss']!r}}}")
    assert ended.evals[-1]["step"] == 3
    assert ended.evals[-1]["train_loss"] == third["train_loss"]


def test_results_name_the_small_model(tiny: dict[str, Any], tmp_path: Path) -> None:
    tiny |= {"timed_as": {"parameters": 124_000_000}, "compute": {"kind": "flops", "device": "a100", "tokens": 1000}}
    file, folder = tmp_path / "tiny.yaml", tmp_path / "run"
    file.write_text(json.dumps(tiny))
    assert "12 layers of width 1024 (assumed" in CliRunner().invoke(app, ["check", str(file)]).output
    assert "the small model, of 610" in CliRunner().invoke(app, ["run", str(file), "--out", str(folder)]).stdout
    summary = psgdsim.load_run(folder).summary
    assert (summary["metrics_of"], summary["timed_as"]["small_parameters"]) == ("the small model", 610)
    assert summary["bytes"]["payload_total"] == 4 * 2 * (3 - 1) * 4 * 124_000_000
    assert summary["seconds"]["compute"] == pytest.approx(
        4 * (6 * 124e6 + 12 * 12 * 1024 * 125) * 1000 / (0.52 * 312e12)
    )
    assert plot(folder, kind="loss").get_ylabel() == "test loss of the small model"
    plt.close()
    CliRunner().invoke(app, ["report", str(folder), "--out", str(tmp_path / "report.html")])
    assert "<dt>test accuracy of the small model" in (tmp_path / "report.html").read_text()
    assert explain(folder).limit.part > 0.99
    assert what_if(folder, "timed_as.parameters=62000000").seconds == pytest.approx(summary["time_s"] / 2, rel=1e-3)


def test_a_sweep_can_time_the_large_model_without_training(tiny: dict[str, Any], tmp_path: Path) -> None:
    tiny |= {"timed_as": LARGE, "codec": {"kind": "cast"}}
    experiment = build(read(tiny, ["topology.bandwidth=1 Gbit/s"]))
    retimed = retime(experiment, psgdsim.run(tiny, out=tmp_path / "run").folder, None)
    assert experiment.task.has_coded
    whole = run_sim(experiment)
    assert (retimed.rows, retimed.evals) == (whole.rows, whole.evals)


@pytest.mark.real
def test_real_mode_trains_the_small_model(tiny: dict[str, Any], tmp_path: Path) -> None:
    changes = ["world_size=2", "checkpoint.every=2 steps"]
    real = psgdsim.run(tiny, mode="real", out=tmp_path / "real", overrides=[*changes, TIMED]).summary
    assert "timed_as has no effect in real mode" in real["remarks"][0]
    assert "timed_as" not in real
    plain = psgdsim.run(tiny, out=tmp_path / "sim", overrides=changes).summary
    assert (real["params_sha256"], real["bytes"]["total"]) == (plain["params_sha256"], plain["bytes"]["total"])
    assert what_if(tmp_path / "real", "seed=1").seconds == plain["time_s"]
    assert psgdsim.resume(tmp_path / "real", overrides="max_steps=5").summary["steps"] == 5


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (["strategy={kind: lag}"], "timed_as: expected null with strategy 'lag'"),
        (["strategy.algorithm=broadcast", "codec={kind: qsgd, coding: elias}"], "expected null with codec 'qsgd'"),
        (SIZED, "expected null with model 'sized'"),
        (["compute={kind: measured}"], "which times the small model"),
        (["timed_as.parameters=100"], "timed_as.parameters: expected at least layers x width, 384; got 100"),
    ],
)
def test_timed_as_refuses_settings_that_need_values(tiny: dict[str, Any], changes: list[str], message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        read(tiny, [TIMED, *changes])


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        (["optimizer.learning_rate=1e30", "codec={kind: cast}", "model.activation=relu"], CodecError),
        (["optimizer.learning_rate=1e30", "codec={kind: cast}", "model.activation=relu", ASYNC], CodecError),
    ],
)
def test_an_error_of_the_small_model_ends_the_run(tiny: dict[str, Any], changes: list[str], error: type) -> None:
    assert isinstance(run_sim(build(read(tiny, [TIMED, *changes]))).error, error)


@pytest.mark.parametrize("scale_rank", [False, True])
def test_the_rank_can_follow_the_width_and_the_run_says_how_both_models_are_compressed(scale_rank, tiny, tmp_path):
    large = {"parameters": 256 * 256, "layers": 1, "width": 256, "scale_rank": scale_rank}
    tiny |= {"timed_as": large, "codec": {"kind": "power_sgd", "rank": 2}, "max_steps": 1}
    summary = psgdsim.run(tiny, out=tmp_path / "run").summary
    rank = 2 * 256 // 8 if scale_rank else 2  # the small model has matrices of 64 x 8 and 8 x 10, and 18 biases
    ratios = {"small": 610 / (2 * (72 + 18) + 18), "large": 256 / (2 * rank)}
    assert summary["timed_as"]["compression"] == pytest.approx(ratios)
    assert summary["bytes"]["total"] == pytest.approx(2 * (3 - 1) * 4 * rank * 2 * 256, rel=0.4)
    [line] = [
        line
        for line in (tmp_path / "run/log.txt").read_text().splitlines()
        if "compresses the small model 3.08 times" in line
    ]
    assert ("set timed_as.scale_rank: true" in line) != scale_rank


@pytest.mark.parametrize(
    ("strategy", "end_together"), [("{kind: all_reduce, bucket_size: 500 kB}", True), ("{kind: all_reduce}", False)]
)
def test_a_clock_that_skips_rounds_meets_each_evaluation_in_time(strategy, end_together, tiny, tmp_path, monkeypatch):
    changes = [TIMED, f"strategy={strategy}", "compute={kind: constant, time: 50 ms}", "trace=steps", "max_steps=30"]
    changes += ["evaluate.every=12 steps", "target={metric: test_loss, value: 0.01}"]
    trained, skips = psgdsim.run(tiny, overrides=changes, out=tmp_path / "run"), []
    monkeypatch.setattr(
        StepSkipper, "_skip", lambda *given, skip=StepSkipper._skip: skips.append(given[2]) or skip(*given)
    )
    retimed = retime(build(read(tiny, changes)), trained.folder, None, may_skip=True)
    assert max(skips) >= 6 if end_together else not skips  # an evaluation makes ranks that are apart wait
    assert [row["time"] for row in retimed.evals] == pytest.approx(trained.evals["time"].tolist(), rel=1e-6)
    assert sum(report.rows[-1]["bytes"] for report in retimed.reports) == trained.summary["bytes"]["total"]


def test_the_large_model_trains_the_same_share_of_its_parameters(tiny: dict[str, Any]) -> None:
    whole, tuned = (simulate(tiny, TIMED, *changes) for changes in ([], ["model.trainable=[layers.1]"]))
    share = (8 * 10 + 10) / (64 * 8 + 8 + 8 * 10 + 10)
    assert tuned.reports[0].payload_nbytes == pytest.approx(share * whole.reports[0].payload_nbytes, rel=1e-3)


def test_personal_parameters_are_those_of_the_small_model_also_after_a_restart(tiny: dict[str, Any]) -> None:
    changes = ["strategy={kind: fedavg, client_fraction: 1, local_steps: 1, local_parameters: [layers.1]}"]
    changes += ["checkpoint.every=1 step", CRASH]
    small, timed = simulate(tiny, *changes), simulate(tiny, *changes, TIMED)
    assert timed.evals[-1]["test_loss"] == small.evals[-1]["test_loss"]
