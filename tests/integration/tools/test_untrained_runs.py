"""Comparisons of runs that train nothing, against times found by hand."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from builders.finished_run import accept_edits
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.base.output.terminal import TextLayout
from psgdsim.report.html import save_report
from psgdsim.report.html.answers import comparison_headline
from psgdsim.runs.results import StoredRun
from psgdsim.runs.sweeps.table import SweepRecord, summary_row

JOB: dict[str, Any] = sized_scenario(
    "job", world_size=2, max_steps=6,
    model={"kind": "sized", "parameters": 37_500_000, "layers": 3}, strategy={"kind": "diloco", "period": 6},
    topology=star("1 Gbit/s", "0 s"), compute={"kind": "constant", "time": "100 ms"}, without=["data", "optimizer"],
)  # fmt: skip
"""An exchange takes 1.2 s, and streaming hides 0.1 s of each third."""

STREAMING = "strategy={kind: streaming_diloco, period: 6}"
SLOW_START = ["strategy={kind: all_reduce}", "model.parameters=200000", "topology.latency=50 ms", "network.tcp=linux"]


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> list[StoredRun]:
    folder = tmp_path_factory.mktemp("runs")
    return [psgdsim.run(JOB, out=folder / "plain"), psgdsim.run(JOB, overrides=[STREAMING], out=folder / "streaming")]


def test_one_period_ranks_streaming_first_although_it_ends_later(runs: list[StoredRun]) -> None:
    found = psgdsim.compare(runs)
    expected = {"time per step [s]": [0.25, 0.3], "utilisation": [0.4, 1 / 3], "time [s]": [2.4, 1.8]}
    for name, values in expected.items():
        assert [row.measures[name].mean for row in found.rows] == pytest.approx(values, rel=1e-3)
    assert "time per step  utilisation" in found.text(TextLayout(100))
    assert "the ranking are those of a long run" in str(found)
    assert [*comparison_headline(found, [0])][:2] == [("250 ms", "per step"), ("40 %", "utilisation")]
    assert summary_row(SweepRecord(runs[1].folder, "", {}, None))["step_s"] == pytest.approx(0.25, rel=1e-3)


def test_steps_of_different_sizes_are_ranked_by_their_throughput(runs: list[StoredRun], tmp_path: Path) -> None:
    found = psgdsim.compare(runs, psgdsim.run(JOB, overrides=["batch_size=2"], out=tmp_path / "run"))
    assert [row.measures[found.by].mean for row in found.rows] == pytest.approx([4 / 0.4, 2 / 0.25, 2 / 0.3], rel=1e-3)


def test_unlike_scenarios_are_listed_by_name(runs: list[StoredRun], tmp_path: Path) -> None:
    far = {"name": "far", "max_steps": 12, "network": JOB["network"] | {"tcp": {"window": "3 MiB"}}}
    far["topology"] = {"kind": "wan", "sites": 2, "hosts_per_site": 1, "bandwidth": "1 Gbit/s", "latency": "20 ms"}
    other = psgdsim.run(JOB | far, out=tmp_path / "far")
    found = psgdsim.compare(runs[0], other)
    head, first, second, note = found.text(TextLayout(100)).splitlines()[:4]
    assert head.startswith("scenario  runs  time per step  utilisation")
    assert (first[:3], second[:3]) == ("job", "far")
    assert note == "the runs also differ in topology, network, max_steps; compare(...).to_pandas() shows how"
    assert [*found.rows[0].settings] == ["topology", "network.tcp", "max_steps"]
    assert psgdsim.compare(runs, other).text(TextLayout(100)).split()[:3] == ["scenario", "strategy", "runs"]
    assert "The best result is that of job" in save_report(runs[0], other, out=tmp_path / "report.html").read_text()
    assert [label.get_text() for label in psgdsim.plot(runs[0], other).get_yticklabels()] == ["job", "far"]


def test_an_older_folder_has_the_mean_of_its_steps_and_a_note(runs: list[StoredRun], tmp_path: Path) -> None:
    folder = shutil.copytree(runs[1].folder, tmp_path / "older")
    older = {key: each for key, each in runs[1].summary.items() if key not in ("step_s", "step_basis", "utilisation")}
    (folder / "summary.json").write_text(json.dumps(older))
    accept_edits(folder)
    found = psgdsim.compare(runs[0], folder)
    assert [found.rows[1].measures[name].mean for name in (found.by, "utilisation")] == pytest.approx([0.4, 0.25], 1e-3)
    assert "in 1 of 2 runs: those not timed step by step" in str(found)


@pytest.mark.parametrize(
    ("overrides", "seconds", "basis"),
    [
        ([STREAMING, "max_steps=20", "trace=off"], 0.25, "steady"),
        ([STREAMING, "compute={kind: fixed_slow_set, time: 100 ms, delay: 1 s, ranks: [1]}"], 1.1, "steady"),
        (["strategy={kind: all_reduce, double_buffer: true}", "max_steps=1"], 1.2, "steady"),
        ([*SLOW_START, "max_steps=3"], 0.2 + 0.1 * 8e5 / (3 * 2**20) * 1514 / 1448, "steady"),  # a window per 0.1 s
        (["max_steps=7"], 0.3, "steady"),
        (["max_steps=3"], 0.5, "short"),
        (["checkpoint={every: 6 steps, write_rate: 1000000 GB/s}", "max_steps=7"], 3.1 / 7, "disturbed"),
    ],
)
def test_a_summary_has_its_step(tmp_path: Path, overrides: list[str], seconds: float, basis: str) -> None:
    summary = psgdsim.run(JOB, overrides=overrides, out=tmp_path / "run").summary
    assert (summary["step_s"], summary["step_basis"]) == (pytest.approx(seconds, rel=1e-3), basis)
