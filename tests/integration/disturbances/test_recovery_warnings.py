"""Warnings about simulated traces and pauses whose results could mislead."""

from __future__ import annotations

import pytest
from builders.scenarios import sized_scenario
from draws.drawn_jobs import by_group_clock, by_messages

from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.rules import warnings_after

ELASTIC = {"kind": "all_reduce", "on_peer_loss": "drop"}

pytestmark = pytest.mark.parametrize("engine", [by_group_clock, by_messages])


def crash(**keys):
    return [{"kind": "crash", "rank": 1, "at": "3.5 s", "restart_after": "1 s", **keys}]


def warnings(engine, label, **changes):
    given = sized_scenario(**{"compute": {"kind": "constant", "time": "1 s"}, "max_steps": 8, **changes})
    outcome = engine(given)
    assert outcome.error is None
    outcome.engine = "time only"
    return [line for line in warnings_after(build(from_dict(given)), outcome) if line.label == label]


@pytest.mark.parametrize(("max_steps", "is_warned"), [(5, False), (6, False), (20, True)])
def test_a_run_that_outlasts_its_trace_by_more_than_a_step_warns(engine, tmp_path, max_steps, is_warned):
    (tmp_path / "trace.json").write_text('{"metadata": {"gap_seconds": 2.5}, "data": [3, 3, 3]}')
    faults = [{"kind": "availability", "path": str(tmp_path / "trace.json"), "offset": "2 s"}]
    lines = warnings(engine, "late-events:faults", faults=faults, strategy=ELASTIC, max_steps=max_steps)
    expected = ["faults.0: the trace ends after 5.5 s of the run's 20 s"] if is_warned else []
    assert [line.partition(",")[0] for line in lines] == expected


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, ELASTIC | {"min_workers": 3}])
@pytest.mark.parametrize(
    ("outage", "timeout", "is_warned"), [("1 h", "30 min", True), ("20 min", "30 min", False), ("1 h", "2 h", False)]
)
def test_a_wait_beyond_the_join_timeout_warns(engine, strategy, outage, timeout, is_warned):
    changes = {"strategy": strategy, "checkpoint": {"every": "2 steps"}, "real": {"join_timeout": timeout}}
    lines = warnings(engine, "no-effect:real.join_timeout", faults=crash(restart_after=outage), **changes)
    assert ["a real run would fail after 30 min" in line for line in lines] == ([True] if is_warned else [])


def test_a_long_copy_of_the_state_is_no_pause(engine):
    changes = {"strategy": ELASTIC, "checkpoint": {"every": "2 steps"}, "faults": crash()}
    slow_link = {"kind": "star", "bandwidth": "0.1 bit/s", "latency": "0 s"}
    assert not warnings(engine, "no-effect:real.join_timeout", topology=slow_link, **changes)
