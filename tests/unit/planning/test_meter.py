"""The line of progress of a plan."""

from __future__ import annotations

from psgdsim.base.log import messages_to
from psgdsim.planning.meter import Meter


def test_the_time_left_follows_the_pace_of_the_computed_runs():
    now, lines = [0.0], []
    meter = Meter(lambda: now[0])
    meter.expect(30)
    meter.queue(dict.fromkeys("abcdefghij", 1))
    with messages_to(lines.append):
        meter.enter("one")
        for key in "abcde":
            now[0] += 2
            meter.finish(key)
        meter.reuse_rest()
        meter.enter("two")
        meter.queue({"long": 45})
        meter.enter("three")
    assert lines == [
        "runs: 0; one",
        "runs: 5, about 50 s left; one",
        "runs: 10, about 40 s left; two",
        "runs: 10, at least 90 s left; three",
    ]
