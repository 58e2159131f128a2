"""The time left follows from the steps that this command has made, and is the same in every display."""

import math
from types import SimpleNamespace

import pytest

from psgdsim.report.html.index import read_progress
from psgdsim.runs.console import progress
from psgdsim.runs.results import live
from psgdsim.runs.results.time_left import completed_fraction


def findings(step):
    return SimpleNamespace(
        state=lambda: {"steps": step, "time_s": step / 10}, evals=list, num_rows=int, rows=lambda _: []
    )


@pytest.mark.parametrize(("last_step", "max_time", "left"), [(1000, None, 60), (1000, 50.0, 10), (math.inf, 50.0, 10)])
def test_the_start_up_and_the_steps_before_a_resume_do_not_count(last_step, max_time, left, tmp_path, monkeypatch):
    lines, now = [], [0.0]
    monkeypatch.setattr(live, "monotonic", lambda: now[-1])
    monkeypatch.setattr(progress, "clock", SimpleNamespace(monotonic=lambda: now[-1]))
    monkeypatch.setattr(progress, "open_line_display", lambda: SimpleNamespace(write=lines.append, close=lambda: None))
    facts = {"scenario": "resumed", "world_size": 1, "mode": "sim", "wall_s": 500.0}
    journal = live.LiveResultsWriter(tmp_path, facts | {"last_step": last_step, "max_time": max_time})
    with progress.ProgressLine() as line:
        journal.on_status = line.note
        for seconds, step in [(1.0, 0), (90.0, 300), (100.0, 400)]:
            now.append(seconds)
            journal.write(findings(step))
            line(0.0, step, last_step, None, 0)
    listed = read_progress(tmp_path)
    journal.end()
    assert lines[-1].endswith(f"  {left} s left")
    assert listed.left == pytest.approx(left)


def test_one_workers_steps_do_not_predict_the_end_of_asynchronous_gossip():
    status = {"is_lock_step": False, "steps": 40, "last_step": 100, "time_s": 4.0}
    assert completed_fraction(status) is None
    assert completed_fraction(status | {"max_time": 100.0}) is None
    assert completed_fraction(status | {"max_time": 8.0}) == 0.5
    assert completed_fraction(status | {"num_servers": 1}) == 0.4
