"""A report and `compare` give one verdict, and say how far the seeds and the evaluations support it."""

from __future__ import annotations

import html
import itertools
import json
import re
from pathlib import Path

import pytest
from builders.finished_run import SCENARIO, accept_edits, write_run

import psgdsim
from psgdsim.base.io.csv_files import rows_to_csv
from psgdsim.report.compare.formats import as_cells, as_table, measure_text
from psgdsim.report.compare.statistics import mean_interval
from psgdsim.report.html.page import page_text
from psgdsim.report.html.question import ReportOptions
from psgdsim.report.plots.dispatch import plot
from psgdsim.runs.results.summary import EVAL_COLUMNS
from psgdsim.runs.sweeps.table import SweepRecord


@pytest.fixture(autouse=True)
def _without_plotly_source(monkeypatch):
    monkeypatch.setattr("psgdsim.report.html.page.plotly_source", str)


def made(top: Path, name: str, seed: int, pace: float, accuracies, every: int = 1, settings=None, **summary) -> Path:
    """Write a run of a sweep whose steps take `pace` seconds, with an evaluation after `every` steps."""
    steps, folder = every * len(accuracies), top / f"{name} {len(list(top.iterdir()))}"
    final = {"train_loss": 1 - accuracies[-1], "test_loss": 1 - accuracies[-1], "test_accuracy": accuracies[-1]}
    write_run(folder, seed=seed, time_s=steps * pace, steps=steps, samples=8 * steps, final=final, **summary)
    rows = [(i * every * pace, i * every, 0, 1 - each, 1 - each, each) for i, each in enumerate(accuracies, 1)]
    (folder / "evals.csv").write_text(rows_to_csv(EVAL_COLUMNS, rows))
    SweepRecord(folder, "", {"name": name, **(settings or {}), "seed": str(seed)}, None).write()
    accept_edits(folder)
    return folder


def verdict(page: str) -> str:
    return html.unescape(re.search("<p class='verdict'>(.*?)</p>", page)[1])


def first_table(page: str) -> list[list[str]]:
    rows = re.findall("<tr>(.*?)</tr>", re.search("<table>(.*?)</table>", page)[1])
    return [list(map(html.unescape, re.findall("<t[hd]>(.*?)</t[hd]>", row))) for row in rows]


GAINS = {"clear": (0.02, 0.021, 0.022), "unclear": (0.02, -0.01, 0.005)}
PACES = {"slower": (2, 2.1, 2.2), "alike": (1.5, 0.6, 1.0)}


@pytest.mark.parametrize(("gains", "paces"), list(itertools.product(GAINS, PACES)))
@pytest.mark.parametrize("arguments", [{}, {"target": 0.85}, {"metric": "test_loss"}], ids=str)
def test_a_report_ranks_and_judges_as_compare_does(tmp_path, gains, paces, arguments):
    folders = [made(tmp_path, "a", seed, 1, (0.5, 0.9)) for seed in range(3)]
    folders += [made(tmp_path, "b", i, PACES[paces][i], (0.5, 0.9 + GAINS[gains][i])) for i in range(3)]
    found, page = psgdsim.compare(*folders, **arguments), page_text(folders, ReportOptions(**arguments))
    assert first_table(page) == as_cells(found)
    first, second = (row.settings["name"] for row in found.rows)
    is_clear = found.rows[1].chance < 0.05
    assert is_clear == (paces == "slower" if "target" in arguments else gains == "clear")
    assert found.behind == (False, is_clear)
    assert verdict(page) == (f"The best is {first}." if is_clear else f"Too close to call: {first}; {second}.")


def test_runs_that_stop_at_their_target_are_judged_by_their_time_to_it(tmp_path):
    paces = {"a": 1, "b": 2}
    folders = [made(tmp_path, name, seed, paces[name] + seed / 10, (0.5, 0.9)) for name in paces for seed in range(3)]
    for folder in folders:
        (folder / "scenario.yaml").write_text(SCENARIO + "target_accuracy: 0.85\n")
        accept_edits(folder)
    assert as_cells(psgdsim.compare(*folders)) == as_cells(psgdsim.compare(*folders, target=0.85))
    page = page_text(folders)
    assert (first_table(page), verdict(page)) == (as_cells(psgdsim.compare(*folders, target=0.85)), "The best is a.")


def test_the_report_and_the_plot_of_a_comparison_keep_its_target(tmp_path):
    folders = [made(tmp_path, "fast", seed, 1, (0.5, 0.9)) for seed in range(3)]
    folders += [made(tmp_path, "good", seed, 2, (0.5, 0.95)) for seed in range(3)]
    found = psgdsim.compare(folders, target_loss=0.2)
    assert verdict(psgdsim.save_report(found, out=tmp_path / "page.html").read_text("utf-8")) == "The best is fast."
    assert plot(found).get_xlabel() == "time to a test loss of 0.2 [s]"


def test_the_recovery_from_a_dip_is_no_reason_to_train_longer(tmp_path):
    curves = [(0.8, 0.5, 0.8), (0.5, 0.6, 0.8)]
    assert ["Train longer" in page_text([made(tmp_path, "a", 0, 1, each)]) for each in curves] == [False, True]


def test_a_significant_p_value_is_never_printed_as_the_threshold(tmp_path):
    found = psgdsim.compare(made(tmp_path, "a", 0, 1, (0.9,)), made(tmp_path, "b", 0, 1, (0.8,)))
    for chance, text in ((0.0499, "<0.05"), (0.0501, "0.05")):
        changed = type(found)((found.rows[0], found.rows[1]._replace(chance=chance)), found.by)
        assert as_cells(changed)[2][3] == text


@pytest.mark.parametrize(("seeds", "chance"), [((0, 1), 1 / 2), ((2, 3), 1 / 3)], ids=["same seeds", "others"])
def test_accuracies_that_tie_in_two_seeds_prove_nothing(seeds, chance, tmp_path):
    folders = [made(tmp_path, "a", seed, 1, (0.9,)) for seed in (0, 1)]
    folders += [made(tmp_path, "b", seed, 1, (0.89,)) for seed in seeds]
    assert psgdsim.compare(*folders).rows[1].chance == pytest.approx(chance)


def test_a_better_setting_with_a_failed_run_is_not_called_close(tmp_path):
    folders = [made(tmp_path, "a", seed, 1, (0.8 + seed / 100,)) for seed in range(3)]
    folders += [made(tmp_path, "b", seed, 1, (0.9 + seed / 90,)) for seed in range(3)]
    made(tmp_path, "b", 3, 1, (0.1,), status="killed")
    rows = [(path.name, "completed", "") for path in sorted(tmp_path.iterdir())]
    (tmp_path / "sweep.csv").write_text(rows_to_csv(("folder", "status", "error"), rows))
    assert verdict(page_text([tmp_path])).startswith("No clear winner: a is worse than b")


def test_two_seeds_are_shown_as_their_range(tmp_path):
    folders = [made(tmp_path, "a", seed, pace, (0.9,)) for seed, pace in enumerate((0.698, 1.296))]
    found = psgdsim.compare(*folders, target=0.9)
    assert all("698 to 1,296" in as_table(found, form) for form in ("text", "markdown", "latex"))
    assert "<dd>698 ms to 1.3 s</dd>" in page_text(folders, ReportOptions(0.9))
    assert found.records()[0][f"{found.by} ±"] == pytest.approx(3.799, abs=1e-3)
    assert measure_text("staleness", mean_interval([0.0, 0.7])) == "0 to 0.7"


def test_the_error_bars_of_two_seeds_span_their_range(tmp_path):
    paces = {"1 Mbit/s": (1, 3), "2 Mbit/s": (1, 2)}
    key = "topology.bandwidth"
    folders = [made(tmp_path, "a", i, paces[each][i], (0.9,), settings={key: each}) for each in paces for i in (0, 1)]
    bars = plot(*folders, target=0.9, over=key).collections[0].get_segments()
    assert [bar[:, 1].tolist() for bar in bars] == [pytest.approx([1, 3]), pytest.approx([1, 2])]


@pytest.mark.parametrize(
    ("every", "pace", "remark", "result"),
    [
        (7, 1.2, "too rare to rank a; b; set evaluate.every to '1 step'", "Evaluations are too rare to rank: a; b."),
        (70, 9, "too rare to tell the seeds apart.*: a; b; set evaluate.every to '7 steps'", "The best is a."),
        (1, 1.2, None, "The best is a."),
    ],
)
def test_compare_and_report_both_warn_of_too_rare_evaluations(tmp_path, every, pace, remark, result):
    paces = {"a": 1, "b": pace}
    folders = [made(tmp_path, name, seed, paces[name], (0.5, 0.9, 0.9), every) for name in paces for seed in range(3)]
    found, page = psgdsim.compare(*folders, target=0.9), page_text(folders, ReportOptions(0.9))
    assert [bool(re.search(str(remark), each)) for each in found.remarks] == ([True] if remark else [])
    assert all(html.escape(each) in page for each in found.remarks)
    assert verdict(page) == result
    assert psgdsim.compare(*folders).remarks == ()  # the last step is always evaluated


def test_seeds_that_are_evaluated_by_time_tie_at_different_steps(tmp_path):
    folders = [made(tmp_path, "a", seed, 1 / every, (0.5, 0.9), every) for seed, every in enumerate((20, 23))]
    assert "too rare to tell the seeds apart" in psgdsim.compare(*folders, target=0.9).remarks[0]


def test_a_report_without_a_target_names_rare_evaluations_below_its_times(tmp_path):
    curves = {"a": [(0.5, 0.9, 0.9), (0.5, 0.6, 0.9)], "b": [(0.5, 0.9, 0.9), (0.5, 0.6, 0.7)]}
    folders = [made(tmp_path, name, seed, 1, curves[name][seed], every=7) for name in curves for seed in (0, 1)]
    before, _, after = page_text(folders).partition("For information")
    assert ("too rare to rank" in before, "too rare to rank a; b" in after) == (False, True)


def test_one_model_is_never_compared_with_another(tmp_path):
    def page(name, last_losses):
        folder = write_run(tmp_path / name)
        evaluations = {1: (0.5, 2.0), 3: last_losses}
        rows = [(step, step, i, x, x, 1 - x / 4) for step, each in evaluations.items() for i, x in enumerate(each)]
        (folder / "evals.csv").write_text(rows_to_csv(EVAL_COLUMNS, rows))
        accept_edits(folder)
        return page_text([folder])

    falling = page("falling", (0.49, 1.0))
    assert " rose " not in falling
    figure = json.loads(re.search("<h2>Loss</h2>.*?json'>(.*?)</script>", falling)[1])
    assert (figure["data"][1]["name"], figure["data"][1]["y"]) == ("test, result of 2 models", [1.25, 0.745])
    assert "The training loss of model 0 rose from 0.5 to 0.9." in page("rising", (0.9, 0.4))
