"""Where a simulation reaches the end of its trace, or waits for longer than a real run would."""

from __future__ import annotations

import pytest
from builders.scenarios import sized_scenario
from draws.drawn_jobs import by_group_clock, by_messages

from psgdsim.base.errors import error_notes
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


def run(engine, **changes):
    return engine(sized_scenario(**{"compute": {"kind": "constant", "time": "1 s"}, "max_steps": 8, **changes}))


@pytest.mark.parametrize(("max_steps", "is_warned"), [(5, False), (6, False), (20, True)])
def test_a_run_that_outlasts_a_table_by_more_than_a_step_warns(engine, tmp_path, max_steps, is_warned):
    (tmp_path / "trace.csv").write_text("time,count\n0,3\n7.5,3\n")
    faults = [{"kind": "availability", "path": str(tmp_path / "trace.csv"), "offset": "2 s"}]
    lines = warnings(engine, "late-events:faults", faults=faults, strategy=ELASTIC, max_steps=max_steps)
    expected = ["faults.0: the trace ends after 5.5 s of the run's 20 s"] if is_warned else []
    assert [line.partition(",")[0] for line in lines] == expected


@pytest.mark.parametrize(
    ("limits", "seconds"), [({"max_steps": 20}, 6), ({"max_steps": 4}, 4), ({"max_time": "3 s"}, 3)]
)
def test_a_recorded_trace_ends_the_run_with_the_step_that_passes_its_end(engine, tmp_path, limits, seconds):
    (tmp_path / "trace.json").write_text('{"metadata": {"gap_seconds": 2.5}, "data": [3, 3, 3]}')
    faults = [{"kind": "availability", "path": str(tmp_path / "trace.json"), "offset": "2 s"}]
    outcome = run(engine, faults=faults, strategy=ELASTIC, **limits)
    assert outcome.error is None
    assert outcome.time == pytest.approx(seconds, abs=0.1)


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, ELASTIC | {"min_workers": 3}])
@pytest.mark.parametrize(
    ("outage", "real", "fails"), [("1 h", {}, True), ("20 min", {}, False), ("1 h", {"join_timeout": "2 h"}, False)]
)
def test_a_wait_beyond_the_join_timeout_fails_as_in_a_real_run(engine, strategy, outage, real, fails):
    changes = {"strategy": strategy, "checkpoint": {"every": "2 steps"}, "real": real}
    error = run(engine, faults=crash(restart_after=outage), **changes).error
    assert (error is not None) == fails
    assert not fails or "real.join_timeout" in "".join([str(error), *error_notes(error)])


def test_a_long_copy_of_the_state_is_no_pause(engine):
    changes = {"strategy": ELASTIC, "checkpoint": {"every": "2 steps"}, "faults": crash()}
    slow_link = {"kind": "star", "bandwidth": "0.1 bit/s", "latency": "0 s"}
    assert run(engine, topology=slow_link, **changes).error is None
