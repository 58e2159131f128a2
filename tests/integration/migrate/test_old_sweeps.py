"""The sweeps and plans that earlier releases wrote open, and are computed again without the loss of a run."""

from __future__ import annotations

import csv
import importlib
import shutil
import sys
from pathlib import Path

import pytest
from instruments.in_process_sweeps import sweep_in_process

import psgdsim
from psgdsim.errors import PsgdsimError
from psgdsim.runs.results.provenance import is_outdated

ARCHIVES = Path(__file__).parents[2] / "support" / "earlier_releases"
FIRST, PLAN, LAST = "sweeps_and_checkpoints_of_0_1_0", "plan_of_7c463f5", "written_by_1ec7c1b"
COMPUTES = {"compute": ["{kind: constant, time: 10 ms}", "{kind: flops, rate: 1 MFLOP/s}"]}


@pytest.fixture(autouse=True)
def _in_process(monkeypatch, tmp_path):
    sweep_in_process(monkeypatch)
    monkeypatch.setattr("psgdsim.planning.figure.save", lambda *_: None)
    monkeypatch.chdir(tmp_path)


def unpack(archive: str) -> None:
    shutil.unpack_archive(ARCHIVES / f"{archive}.tar.xz", filter="data")


def files(folder: Path) -> dict[Path, bytes]:
    return {file.relative_to(folder): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def runs_in(folder: str) -> dict[str, dict[Path, bytes]]:
    return {file.parent.name: files(file.parent) for file in Path(folder).glob("*/summary.json")}


def recomputations(said: list[str]) -> list[str]:
    return [line for line in said if "recomputing" in line]


@pytest.mark.parametrize(
    ("archive", "folder", "num_runs"), [(FIRST, "sweep", 2), (PLAN, "plan", 12), (LAST, "sweep", 4), (LAST, "plan", 13)]
)
def test_an_old_folder_opens_and_stays_as_it_is(archive, folder, num_runs):
    unpack(archive)
    before = files(Path(folder))
    sweep = psgdsim.load_sweep(folder)
    assert len(sweep.table["time_s"]) == len(sweep.settings) == sweep.num_planned == num_runs
    assert all(len(run.evals["step"]) and run.params for run in sweep.runs)
    assert psgdsim.compare(folder).rows
    assert files(Path(folder)) == before


@pytest.mark.parametrize(("archive", "folder"), [(FIRST, "sweep"), (PLAN, "plan"), (LAST, "plan")])
def test_an_old_folder_has_a_report_with_plots(archive, folder):
    unpack(archive)
    psgdsim.save_report(folder, out="report.html")
    assert "svg" in Path("report.html").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("archive", "source", "grid"), [(FIRST, "old.yaml", COMPUTES), (LAST, "sources/sweep.yaml", None)]
)
def test_an_old_sweep_is_computed_again_under_its_names(archive, source, grid):
    unpack(archive)
    before, said = runs_in("sweep"), []
    done = psgdsim.sweep(source, grid, out="sweep", announce=said.append)
    assert runs_in("sweep/outdated") == before
    assert sorted(run.folder.name for run in done.runs) == sorted(before)
    assert not any(map(is_outdated, done.runs))
    [line] = recomputations(said)
    assert f"{len(before)} finished runs" in line
    assert line.endswith(str(Path("sweep/outdated")))
    assert len(psgdsim.sweep(source, grid, out="sweep").reused) == len(before)


def test_the_outdated_runs_of_a_sweep_can_be_compared():
    unpack(LAST)
    before = str(psgdsim.compare("sweep"))
    psgdsim.sweep("sources/sweep.yaml", out="sweep")
    assert str(psgdsim.compare("sweep/outdated")) == before


@pytest.mark.parametrize("recompute_old", [True, False])
def test_edits_of_an_old_table_are_kept(recompute_old):
    unpack(LAST)
    table = Path("sweep/sweep.csv")
    for copy in ("sweep.csv", "sweep-2.csv"):
        edited = table.read_bytes() + b"my notes\n"
        table.write_bytes(edited)
        psgdsim.sweep("sources/sweep.yaml", out="sweep", recompute_old=recompute_old)
        assert Path("sweep/outdated", copy).read_bytes() == edited != table.read_bytes()
        Path("sweep/psgdsim-files.json").unlink()


def test_a_sweep_that_is_stopped_before_its_first_new_run_says_that_it_has_none(monkeypatch):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    unpack(LAST)
    monkeypatch.setattr("psgdsim.runs.sweeps.run.run_all", interrupt)
    with pytest.raises(KeyboardInterrupt):
        psgdsim.sweep("sources/sweep.yaml", out="sweep")
    with pytest.raises(PsgdsimError, match="sweep: expected at least one run that has ended; got none"):
        psgdsim.compare("sweep")
    assert len(psgdsim.load_sweep("sweep/outdated").runs) == 4


def test_an_old_sweep_is_reused_on_request():
    unpack(LAST)
    before, said = runs_in("sweep"), []
    done = psgdsim.sweep("sources/sweep.yaml", out="sweep", recompute_old=False, announce=said.append)
    assert (runs_in("sweep"), sorted(done.reused)) == (before, sorted(before))
    assert sum("0.27.0 (4 runs)" in line for line in said) == 1


def test_runs_without_a_fingerprint_stay_on_request_but_are_not_reused():
    unpack(FIRST)
    before = runs_in("sweep")
    done = psgdsim.sweep("old.yaml", COMPUTES, out="sweep", recompute_old=False)
    assert before.items() < runs_in("sweep").items()
    assert not any(map(is_outdated, done.runs))


def test_a_value_is_added_to_an_old_sweep():
    unpack(FIRST)
    before = runs_in("sweep")
    done = psgdsim.sweep("old.yaml", {"compute": ["{kind: constant, time: 1 s}"]}, out="sweep")
    assert (len(done.runs), runs_in("sweep/outdated")) == (3, before)


def test_the_releases_that_share_a_version_are_told_apart():
    unpack(FIRST)
    unpack(PLAN)
    assert psgdsim.compare("sweep").remarks == ()
    remark = psgdsim.compare("sweep", "plan/learning_rate=0.3").remarks[0]
    assert "0.1.0 (1 run), 0.1.0 before 7c463f5 (2 runs)" in remark


def assert_no_run_is_lost(before, said):
    """Each old run has moved whole, or the plan has not asked for it."""
    moved = runs_in("plan/outdated")
    assert moved
    assert before.items() <= (runs_in("plan") | moved).items()
    assert not any(map(is_outdated, psgdsim.load_sweep("plan").runs))
    [line] = recomputations(said)
    assert f"{len(moved)} finished runs" in line


def test_a_plan_of_0_27_is_computed_again():
    unpack(LAST)
    before, said = runs_in("plan"), []
    psgdsim.plan("sources/race.yaml", target_loss=0.5, seeds=1, out="plan", announce=said.append)
    assert_no_run_is_lost(before, said)


def test_a_plan_of_7c463f5_gets_the_corrected_times():
    def rows():
        return list(csv.DictReader(Path("plan/plan.csv").read_text(encoding="utf-8").splitlines()))

    unpack(PLAN)
    assert any("plan.csv has its answer" in remark for remark in psgdsim.compare("plan").remarks)
    before, old_rows, said = runs_in("plan"), rows(), []
    over = {"topology.latency": "1 ms,1 s"}
    psgdsim.plan("s.yaml", over, metric="train_loss", target=0.004, seeds=1, out="plan", announce=said.append)
    assert_no_run_is_lost(before, said)
    # All candidates compute for 80 ms. Two ranks need one hop for a sum, where that release's ring took two.
    old_waits, waits = ([float(row["time_s"]) - 0.08 for row in table] for table in (old_rows, rows()))
    assert [2 * wait for wait in waits] == pytest.approx(old_waits, rel=1e-3)


def test_a_single_run_with_objects_is_computed_again(monkeypatch):
    unpack(LAST)
    before = files(Path("objects"))
    monkeypatch.syspath_prepend("sources")
    objects = importlib.import_module("objects")
    overrides = {"checkpoint.every": "4 steps"}
    run = psgdsim.run(
        "sources/objects.yaml", model=objects.model, data=objects.data, overrides=overrides, out="objects"
    )
    del sys.modules["objects"]
    assert not is_outdated(run)
    assert files(Path("objects-outdated")) == before
