"""Every scenario that is shipped runs, at a tiny scale, and leaves a complete run folder."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import Any

import pytest
from snapshots.scenario_figures import (
    FIGURES,
    MEASURES,
    RUNS,
    figures_in,
    numbers_in,
    see_lines,
    settings_in,
    summary_of,
)
from snapshots.scenario_results import FILE as RESULTS
from snapshots.scenario_results import STEPS, results_of
from snapshots.scenario_rows import SCENARIOS, rows

import psgdsim
from psgdsim.runs.dry_run import dry_run
from psgdsim.scenario import load

TABLES = {"steps.csv", "evals.csv", "links.csv", "link_series.csv"}
FILES = {
    "scenario.yaml",
    "as_written.yaml",
    "fingerprint.json",
    "summary.json",
    "trace.json",
    "params.npz",
    "log.txt",
    "psgdsim-files.json",
    *TABLES,
}
SUMMARY = {
    "status",
    "mode",
    "scenario",
    "seed",
    "world_size",
    "steps",
    "time_s",
    "wall_s",
    "compile_s",
    "bytes",
    "final",
    "params_sha256",
    "versions",
}

REPEATED = ("params_sha256", "time_s", "bytes")


def name_of(parameter: Path | str) -> str:
    return parameter.stem if isinstance(parameter, Path) else parameter


def test_every_scenario_has_its_figures() -> None:
    assert {path.stem for path in SCENARIOS} == FIGURES.keys()


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario_starts_with_question_and_see_comments(path: Path) -> None:
    lines = path.read_text(encoding="utf-8").splitlines()
    assert lines[0].startswith("# Question: ")
    assert lines[1].startswith("# See: ")


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_the_figures_that_a_scenario_states_are_those_that_are_checked(path: Path) -> None:
    texts = [FIGURES[name][run] for name, run in RUNS if name == path.stem]
    checked = {figure.number for text in texts for figure in figures_in(text)}
    stated = numbers_in(see_lines(path))
    assert stated - settings_in(path) - checked == set(), "add them to scenario_figures.yaml"
    assert checked - stated == set(), "the scenario no longer states them"


@pytest.mark.parametrize(
    ("path", "run"), [(path, run) for path in SCENARIOS for name, run in RUNS if name == path.stem], ids=name_of
)
def test_a_run_gives_the_figures_that_its_scenario_states(path: Path, run: str, tmp_path: Path) -> None:
    summary = summary_of(path, run, tmp_path / "run")
    assert summary["status"] == "completed"
    found = {figure: MEASURES[figure.measure](summary) for figure in figures_in(FIGURES[path.stem][run])}
    assert {figure: value for figure, value in found.items() if not figure.holds(value)} == {}


def assert_as_before(name: str, found: dict[str, Any]) -> None:
    """Hold what a scenario comes to: whoever changes that on purpose runs `scenario_results.py`."""
    expected = json.loads(RESULTS.read_text(encoding="utf-8"))[name]
    assert found["nbytes"] == expected["nbytes"]
    assert found["time_s"] == pytest.approx(expected["time_s"], rel=1e-12)
    assert found["length"] == pytest.approx(expected["length"], rel=1e-5)
    assert found["sum"] == pytest.approx(expected["sum"], abs=1e-4 * expected["length"])


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario_runs(path: Path, tmp_path: Path) -> None:
    result = psgdsim.run(path, mode="sim", out=tmp_path / "run", overrides=[STEPS])
    assert_as_before(path.stem, results_of(result))
    summary = json.loads((tmp_path / "run" / "summary.json").read_text(encoding="utf-8"))
    has_values = load(path).model.build().facts.has_values
    files = FILES | ({"worker_evals.csv"} if load(path).evaluate.per_worker else set())
    files |= {"checkpoints"} if load(path).checkpoint else set()
    files |= {"meaning.json"} if load(path).strategy.parameters.get("privacy") else set()
    assert {file.name for file in result.folder.iterdir()} == files - (set() if has_values else {"params.npz"})
    assert summary.keys() >= SUMMARY
    assert (summary["status"], summary["mode"], summary["steps"]) == ("completed", "sim", 2)
    assert (summary["ended_by"], summary["time_s"] > 0) == ("max_steps", True)
    num_workers, num_servers = summary["world_size"], summary.get("num_servers", 0)
    assert len(summary["bytes"]["sent"]) == num_workers + num_servers
    assert summary["bytes"]["total"] == sum(summary["bytes"]["sent"])
    metrics = ["train_loss"] if has_values and load(path).data.kind == "none" else summary["final"]
    assert all((summary["final"][name] is not None) == has_values for name in metrics)
    with (tmp_path / "run" / "steps.csv").open(newline="", encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    ended = sorted((int(row["rank"]), int(row["step"])) for row in rows)
    if "histogram" in summary["staleness"]:  # ranks run freely: a step of a server is an update per worker
        leaders = range(num_workers, num_workers + num_servers)
        # Whoever exchanges only once in a period has made more steps when that is over; and where an update takes fewer
        # gradients than there are workers, the last one may use some more than it takes to end.
        made = sum(rank < num_workers for rank, _ in ended)
        is_more = path.stem in ("easgd_8nodes", "backup_16nodes")
        num_active = 5 if path.stem.endswith("_20clients") else num_workers  # a quarter is drawn in each step
        if "privacy" not in summary:  # there, the number of clients is random
            assert made > 2 * num_workers if is_more else made == 2 * num_active
        ended = [place for place in ended if place[0] in leaders]
    else:
        leaders = range(num_workers + num_servers)
    is_traced = load(path).trace != "off"
    assert ended == [(rank, step) for rank in leaders for step in (1, 2) if is_traced or step == 2 or not rank]
    # What the folder says of the scenario is all that it takes to run it again.
    again = psgdsim.run(result.folder / "scenario.yaml", out=tmp_path / "again").summary
    assert [again[key] for key in REPEATED] == [summary[key] for key in REPEATED]


# Rows with figures have run above.
WITH_FIGURES = {(name, run.partition(";")[0]) for name, run in RUNS}
ROWS = [
    (path, row)
    for path in SCENARIOS
    for number, row in enumerate(rows(path), 1)
    if (path.stem, f"row {number}") not in WITH_FIGURES
]


@pytest.mark.parametrize(("path", "row"), ROWS, ids=[f"{path.stem}: {' '.join(row)}" for path, row in ROWS])
def test_check_accepts_every_row_of_a_scenario(path: Path, row: list[str]) -> None:
    if "compressed" in "".join(row):
        pytest.importorskip("zstandard")
    resolved = load(path, row)
    assert dry_run(resolved).world_size == resolved.world_size


def test_the_timeline_of_asynchronous_faults_shows_all_three(tmp_path: Path) -> None:
    path = next(path for path in SCENARIOS if path.stem == "faults_async_8nodes")
    result = psgdsim.run(path, out=tmp_path / "run")
    events = json.loads((result.folder / "trace.json").read_text(encoding="utf-8"))["traceEvents"]
    shown = [
        (event["pid"], event["name"], round(event["ts"] / 1e3), round(event["dur"] / 1e3))
        for event in events
        if event.get("cat") in ("fault", "change")
    ]
    assert sorted(shown) == [
        (4, "crash", 400, 150),
        (6, "cut", 650, 250),
        (7, "cut", 650, 250),
        (9, "host1.*: 10 Mbit/s", 100, 250),
    ]
    assert {
        row
        for row, incarnation in zip(result.steps["rank"], result.steps["incarnation"], strict=True)
        if incarnation == 2
    } == {4}
