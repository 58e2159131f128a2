"""The line of progress of a plan."""

from __future__ import annotations

from psgdsim.base.output.log import messages_to
from psgdsim.planning.meter import PlanProgress


def test_the_time_left_follows_the_pace_of_the_computed_runs():
    now, lines = [0.0], []
    meter = PlanProgress(lambda: now[0])
    meter.expect_work(30)
    meter.queue(dict.fromkeys("abcdefghij", 1))
    with messages_to(lines.append):
        meter.start_stage("one")
        for key in "abcde":
            now[0] += 2
            meter.finish(key)
        meter.mark_rest_reused()
        meter.start_stage("two")
        meter.queue({"long": 45})
        meter.start_stage("three")
    assert lines == [
        "runs: 0; one",
        "runs: 5, about 50 s left; one",
        "runs: 10, about 40 s left; two",
        "runs: 10, at least 90 s left; three",
    ]


def test_no_work_is_expected_after_the_budget():
    now, lines = [0.0], []
    meter = PlanProgress(lambda: now[0], deadline=25)
    meter.expect_work(1000)
    meter.queue(dict.fromkeys("abcdefg", 1))
    with messages_to(lines.append):
        for key, time in zip("abcdef", (2, 4, 6, 8, 10, 30), strict=True):
            now[0] = time
            meter.finish(key)
    assert lines == ["runs: 5, about 15 s left; ", "runs: 6, at least 5 s left; "]
