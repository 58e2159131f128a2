"""Runs of earlier versions are named, recomputed, and never passed off as new."""

from __future__ import annotations

import csv
import importlib
import json
import shutil
from pathlib import Path

import pytest
from builders.finished_run import EARLIER_VERSION as OLD
from builders.finished_run import accept_edits, backdate
from builders.scenarios import small_scenario
from instruments.in_process_sweeps import InProcess, sweep_in_process

import psgdsim
from psgdsim._version import LAST_CORRECTION, __version__
from psgdsim.cli import main
from psgdsim.comparisons import plot
from psgdsim.errors import PsgdsimError
from psgdsim.report import plot_loss
from psgdsim.runs.results import provenance
from psgdsim.runs.sweeps.probes import SweepProbes
from psgdsim.strategies.catalogue.entry import PlanCandidate
from psgdsim.sweeps import load_sweep

SCENARIO = small_scenario(
    "upgrade", world_size=1, batch_size=1, max_steps=4,
    model={"kind": "quadratic", "dim": 2}, data={"kind": "none"}, compute={"kind": "constant", "time": "250 ms"},
)  # fmt: skip
RIGHT, WRONG = 1.0, 3.0
MIX = f"the runs mix versions of psgdsim: {OLD} (1 run), {__version__} (1 run)"


@pytest.fixture(autouse=True)
def _in_process(monkeypatch, tmp_path):
    sweep_in_process(monkeypatch)
    monkeypatch.chdir(tmp_path)


def forget_key(run: Path) -> None:
    """Give a sweep's run the key of a release that hashes differently."""
    record, identity = (json.loads((run / name).read_text()) for name in ("sweep.json", "fingerprint.json"))
    (run / "sweep.json").write_text(json.dumps(record | {"key": "another"}))
    (run / "fingerprint.json").write_text(json.dumps(identity | {"inputs": {"the object given as model": "another"}}))
    accept_edits(run)


def files(folder: Path) -> dict[Path, bytes]:
    return {file.relative_to(folder): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def sweep(settings, **options):
    said = []
    done = psgdsim.sweep(SCENARIO, settings, out="runs", announce=said.append, **options)
    return done, "\n".join(said)


def command(capsys, *arguments):
    capsys.readouterr()
    with pytest.raises(SystemExit) as ended:
        main(list(arguments))
    assert not ended.value.code
    return capsys.readouterr()


@pytest.fixture
def old():
    """The one run of a sweep of the previous version, with a wrong time."""
    folder = sweep({"seed": [0]})[0].runs[0].folder
    backdate(folder, time_s=WRONG)
    return folder


@pytest.fixture
def _mixed(old):
    sweep({"seed": [0, 1]}, recompute_old=False)


@pytest.mark.usefixtures("old")
def test_sweep_reuses_an_outdated_run_on_request_and_warns_once(capsys):
    done, said = sweep({"seed": [0, 1]}, recompute_old=False)
    assert done.table["time_s"].tolist() == [WRONG, RIGHT]
    assert said.count(f"{OLD} (1 run)") == said.count("recompute_old=False") == 1
    assert not capsys.readouterr().err


@pytest.mark.parametrize("flags", [[], ["--recompute-old"]])
def test_a_sweep_archives_the_old_run_and_compare_ignores_it(old, capsys, flags):
    before = files(old)
    Path("upgrade.yaml").write_text(json.dumps(SCENARIO))
    arguments = ["sweep", "upgrade.yaml", "--set", "seed=0,1", "--out", "runs"]
    command(capsys, *arguments, "--no-recompute-old")
    assert files(old) == before
    command(capsys, *arguments, *flags)
    assert files(Path("runs/outdated", old.name)) == before
    found = psgdsim.compare("runs")
    assert (found.rows[0].num, found.rows[0].measures["time [s]"].mean, found.remarks) == (2, RIGHT, ())
    assert sweep({"seed": [0, 1]})[1] == "2 of 2 runs are there already"


def test_only_the_old_runs_that_a_call_asks_for_move_whatever_their_keys():
    runs = [run.folder for run in sweep({"seed": [0, 1, 2]})[0].runs]
    for run in runs:
        backdate(run, time_s=WRONG)
        forget_key(run)
    before = list(map(files, runs))
    done, said = sweep({"seed": [0, 1]})
    assert [run.folder for run in done.runs] == runs[:2]
    assert done.table["time_s"].tolist() == [RIGHT, RIGHT]
    assert list(map(files, [*sorted(Path("runs/outdated").iterdir()), runs[2]])) == before
    assert said.startswith(
        f"recomputing 2 finished runs, which psgdsim {LAST_CORRECTION} may have corrected (see the changelog); "
        f"the old ones are in {Path('runs/outdated')}\n"
    )


def test_a_simulation_moves_no_real_run(old):
    forget_key(old)
    backdate(old, mode="real")
    before = files(old)
    sweep({"seed": [0]})
    assert files(old) == before


def test_a_baseline_is_computed_again():
    sweep({"world_size": [2, 3]})
    [baseline] = (file.parent for file in Path("runs/baseline").glob("*/summary.json"))
    backdate(baseline)
    forget_key(baseline)
    before = files(baseline)
    assert "recomputing 1 finished run" in sweep({"world_size": [2, 3]})[1]
    assert files(Path("runs/baseline/outdated", baseline.name)) == before
    assert not provenance.is_outdated(psgdsim.load_run(baseline))


def test_a_failed_recomputation_loses_nothing(old, monkeypatch):
    before = files(old)
    with monkeypatch.context() as patch:
        patch.setattr(InProcess, "run", lambda *_: "out of memory")
        assert sweep({"seed": [0]})[0].table["status"].tolist() == ["failed"]
    assert sweep({"seed": [0]})[0].table["time_s"].tolist() == [RIGHT]
    assert [files(run) for run in Path("runs/outdated").iterdir()] == [before]


def test_a_sweep_that_ends_during_its_probes_moves_nothing(old, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(SweepProbes, "with_probes", interrupt)
    with pytest.raises(KeyboardInterrupt):
        sweep({"seed": [0]})
    assert [run.folder for run in load_sweep("runs").runs] == [old]


def test_run_computes_its_outdated_simulation_again():
    backdate(psgdsim.run(SCENARIO, out="run").folder, time_s=WRONG)
    before, said = files(Path("run")), []
    assert psgdsim.run(SCENARIO, out="run", announce=said.append).summary["time_s"] == RIGHT
    assert files(Path("run-outdated")) == before
    assert said[0].endswith("the old one is in run-outdated")
    psgdsim.run(SCENARIO, out="run", announce=said.append)
    assert "reusing" in said[-1]


@pytest.mark.parametrize("change", [{"seed": 1}, {"reuse": False}, {"track": "nothing"}])
def test_run_leaves_an_outdated_simulation_that_it_does_not_repeat(change):
    backdate(psgdsim.run(SCENARIO, out="run").folder)
    before = files(Path("run"))
    with pytest.raises(PsgdsimError):
        psgdsim.run(SCENARIO, out="run", **change)
    assert files(Path("run")) == before


def test_an_interrupted_recomputation_loses_nothing(old, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    before = files(old)
    with monkeypatch.context() as patch:
        patch.setattr(importlib.import_module("psgdsim.runs.sweeps.run"), "run_all", interrupt)
        with pytest.raises(KeyboardInterrupt):
            sweep({"seed": [0]})
    assert sweep({"seed": [0]})[0].table["time_s"].tolist() == [RIGHT]
    backdate(old)
    sweep({"seed": [0]})
    assert files(Path("runs/outdated", old.name)) == before
    assert len(list(Path("runs/outdated").iterdir())) == 2


@pytest.mark.usefixtures("old")
def test_new_runs_share_their_training_with_each_other_but_not_with_an_outdated_run():
    runs = sweep({"compute.time": "250 ms,1 s,2 s"}, recompute_old=False)[0].runs
    assert [run.summary.get("values_from") for run in runs] == [None, None, runs[1].folder.name]


def test_a_plan_warns_and_recomputes_and_continues_no_outdated_run(monkeypatch):
    def plan(**options):
        scenario = SCENARIO | {"model": {"kind": "quadratic", "dim": 2, "curvature": [1, 0.01]}, "max_steps": 8}
        return psgdsim.plan(scenario, metric="train_loss", target=1e-9, seeds=1, out="plan", **options)

    def continued():
        return [file.parent for file in Path("plan").glob("*/summary.json") if "continued_from" in file.read_text()]

    monkeypatch.setattr("psgdsim.planning.candidates.shortlist_entries", lambda *_: [PlanCandidate("all-reduce")])
    monkeypatch.setattr("psgdsim.planning.figure.save", lambda *_: None)
    plan()
    later = continued()
    assert later
    backdate(Path("plan", psgdsim.load_run(later[0]).summary["continued_from"]))
    shutil.rmtree(later[0])
    assert "recompute_old=False" in str(plan(recompute_old=False))
    assert "continued_from" not in psgdsim.load_run(later[0]).summary
    assert "recompute_old=False" not in str(plan())


@pytest.mark.usefixtures("_mixed")
def test_compare_names_a_mix_once_and_keeps_its_output_parseable(capsys):
    forms = ["--json", *(f"--format={form}" for form in ("csv", "text", "markdown", "latex"))]
    outputs = [command(capsys, "compare", "runs", form) for form in forms]
    assert [each.err.count(MIX) for each in outputs] == [1] * len(forms)
    assert all(line.startswith("% ") for each in outputs for line in each.out.splitlines() if MIX in line)
    assert json.loads(outputs[0].out)[0]["runs"] == 2
    assert [row["runs"] for row in csv.DictReader(outputs[1].out.splitlines())] == ["2"]


@pytest.mark.usefixtures("_mixed")
def test_plot_and_report_name_a_mix_once(capsys):
    assert command(capsys, "plot", "runs", "--kind", "loss").err.count(MIX) == 1
    assert command(capsys, "report", "runs").err.count(MIX) == 1
    assert Path("report.html").read_text(encoding="utf-8").count(MIX) == 1


@pytest.mark.usefixtures("_mixed")
def test_python_functions_name_a_mix_on_standard_error(capsys, monkeypatch):
    monkeypatch.setattr("psgdsim.base.output.log._public.handlers", [])  # pytest adds its own
    assert psgdsim.compare("runs").remarks[0].startswith(MIX)
    plot("runs", kind="loss")
    plot_loss({run.folder.name: run for run in load_sweep("runs").runs})
    assert capsys.readouterr().err.count(MIX) == 3


def test_of_two_equal_simulations_the_current_one_counts(old):
    psgdsim.run(SCENARIO, out="new")
    assert psgdsim.compare(old, "new").rows[0].measures["time [s]"].mean == RIGHT


def test_a_run_that_began_with_an_earlier_version_stays_outdated():
    backdate(psgdsim.run(SCENARIO | {"checkpoint": {"every": "2 steps"}}, out="run").folder)
    for steps in (6, 8):
        run = psgdsim.resume("run", overrides=f"max_steps={steps}")
        assert provenance.is_outdated(run)
    assert f"{OLD} resumed with {__version__} (1 run)" in psgdsim.compare("run").remarks[0]


def test_only_an_outdated_run_says_that_it_continues_under_the_corrected_rules():
    saved = SCENARIO | {"checkpoint": {"every": "2 steps"}}
    backdate(psgdsim.run(saved, out="old").folder)
    psgdsim.run(saved, out="new")
    assert psgdsim.resume("old", overrides="max_steps=6").summary["remarks"] == [
        f"the run began with psgdsim {OLD}, and results were corrected up to {LAST_CORRECTION} (see the changelog); "
        "it continues under the corrected rules"
    ]
    assert "remarks" not in psgdsim.resume("new", overrides="max_steps=6").summary


@pytest.mark.parametrize(("version", "is_outdated"), [("0.1.0", True), (LAST_CORRECTION, False), ("0.100.0", False)])
def test_versions_are_ordered_by_their_numbers(version, is_outdated, tmp_path):
    assert provenance.is_outdated(psgdsim.RunResult(tmp_path, {"versions": {"psgdsim": version}})) == is_outdated
