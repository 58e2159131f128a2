"""What was recorded by a clock can begin with the run, and come again; what never comes is said."""

from __future__ import annotations

import pytest
from builders.fault_cases import BASE
from builders.scenarios import star

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.core.compute_times import trace_file
from psgdsim.scenario import from_dict
from psgdsim.scenario.disturbances.change_kinds import bandwidth_trace, latency_trace
from psgdsim.scenario.experiment import build

CLOCK = 1_700_000_000
LINKS = {
    "bandwidth_trace": "time,link,bandwidth\n{0}.3 s,*,80 kbit/s\n{0}.4 s,*,4 Mbit/s\n",
    "latency_trace": "time,link,latency\n{0}.3 s,*,100 ms\n{0}.4 s,*,5 ms\n",
}
FACTORS = "t,worker,factor\n{0}.4,0,2\n{0}.3,1,5\n{0}.8,0,3\n"
STILL = star(None, "0 s")


def run(folder, **changes):
    """Return the virtual time of a run, and what was said about it."""
    result = psgdsim.run({**BASE, **changes}, out=folder)
    return result.summary["time_s"], result.summary.get("remarks", [])


@pytest.mark.parametrize("kind", LINKS)
def test_link_trace_with_unix_timestamps_needs_from_first_row(kind, tmp_path):
    for name, begin in (("clock", CLOCK), ("run", 0)):
        (tmp_path / f"{name}.csv").write_text(LINKS[kind].format(begin))
    change = {"kind": kind, "path": str(tmp_path / "clock.csv")}
    with pytest.raises(ScenarioError, match=r"changes\.0: .* at 1700000000\.3 s; .* `from_first_row: true`"):
        run(tmp_path / "a", changes=[change])
    moved, said = run(tmp_path / "c", changes=[{**change, "from_first_row": True}])
    assert said == []
    expected = {"kind": kind, "path": str(tmp_path / "run.csv"), "from_first_row": True}
    assert moved == run(tmp_path / "d", changes=[expected])[0] > run(tmp_path / "b")[0]


def test_compute_trace_with_unix_timestamps_needs_from_first_row(tmp_path):
    (tmp_path / "factors.csv").write_text(FACTORS.format(CLOCK))
    compute = {"kind": "trace_file", "path": str(tmp_path / "factors.csv"), "time": "100 ms"}
    changes = {"world_size": 1, "max_steps": 4, "topology": STILL}
    with pytest.raises(ScenarioError, match=r"compute: .* its first row is at 1700000000\.4 s"):
        run(tmp_path / "a", **changes, compute=compute)
    time, said = run(tmp_path / "b", **changes, compute={**compute, "from_first_row": True})
    assert time == pytest.approx(0.1 + 0.2 + 0.2 + 0.3)  # rank 0 has its first row 0.1 s after that of rank 1
    assert said == []


def test_compute_trace_for_nonexistent_ranks_gets_a_warning(tmp_path):
    (tmp_path / "factors.csv").write_text("t,worker,factor\n0,7,2\n")
    compute = {"kind": "trace_file", "path": str(tmp_path / "factors.csv"), "time": "100 ms"}
    assert "has no row that holds" in run(tmp_path / "run", compute=compute)[1][0]


def test_factors_repeat(tmp_path):
    (tmp_path / "factors.csv").write_text("t,worker,factor\n1,0,2\n2,0,3\n")
    draw = trace_file(str(tmp_path / "factors.csv"), 1.0, repeat=4.0).start(0, None)
    assert [draw(now, 1.0) for now in (0.0, 1.0, 2.0, 3.9, 4.0, 5.0, 6.0, 8.5, 9.0)] == [1, 2, 3, 3, 3, 2, 3, 3, 2]


@pytest.mark.parametrize("trace", [bandwidth_trace, latency_trace])
def test_link_traces_repeat(trace):
    rows = ((1.0, "*", 5.0), (2.0, "host0.*", 6.0))
    times = [moment.time for _, moment in zip(range(5), trace(rows=rows, repeat=4.0).repeated_updates(), strict=False)]
    assert times == [1, 2, 5, 6, 9]
    assert [moment.time for moment in trace(rows=rows, from_first_row=True).repeated_updates()] == [0, 1]


def test_a_file_that_repeats_is_read_once_and_holds_for_the_whole_run(tmp_path):
    (tmp_path / "trace.csv").write_text("time,link,latency\n0 s,*,100 ms\n1 s,*,0 s\n")
    change = {"kind": "latency_trace", "path": str(tmp_path / "trace.csv"), "repeat": "2 s"}
    changes = {"world_size": 2, "topology": {**STILL, "bandwidth": "1 Tbit/s"}, "max_steps": 24}
    # A step computes for 100 ms and sends over two links twice, which takes 400 ms in a slow second: two steps fit into
    # the first one, and what the last of ten quick ones sends meets the slow second that begins again.
    time, _ = run(tmp_path / "run", **changes, changes=[change])
    assert time == pytest.approx(4.4, abs=1e-3)


def test_a_repetition_that_begins_too_early_is_refused(tmp_path):
    rows = [["0 s", "*", "1 ms"], ["3 s", "*", "2 ms"]]
    with pytest.raises(ScenarioError, match=r"changes\.0\.repeat: expected more than 3 s"):
        from_dict({**BASE, "changes": [{"kind": "latency_trace", "rows": rows, "repeat": "3 s"}]})
    (tmp_path / "rows.csv").write_text("time,link,latency\n0 s,*,1 ms\n3 s,*,2 ms\n")
    change = {"kind": "latency_trace", "path": str(tmp_path / "rows.csv"), "repeat": "2 s"}
    with pytest.raises(ScenarioError, match=r"changes\.0\.repeat: expected more than 3 s"):
        build(from_dict({**BASE, "changes": [change]}))
    (tmp_path / "factors.csv").write_text("t,worker,factor\n3,0,2\n")
    with pytest.raises(ScenarioError, match=r"compute\.repeat: expected more than 3 s"):
        trace_file(str(tmp_path / "factors.csv"), 1.0, repeat=3.0).start(0, None)


def test_faults_and_changes_scheduled_after_the_end_get_a_warning(tmp_path):
    changes = [
        {"kind": "link_down", "links": "*", "at": "1 h", "for": "1 s"},
        {"kind": "background", "from": "host0", "to": "host1", "size": "1 MB", "interval": "1 s", "at": "2 h"},
        {"kind": "jitter", "mean": "1 us"},
    ]
    faults = [{"kind": "crash", "rank": 0, "at": "3 h"}, {"kind": "slow", "rank": 0, "at": "0 s", "factor": 2}]
    _, said = run(tmp_path / "run", changes=changes, faults=faults)
    late = "changes.0 (link_down) begins at 3600 s; changes.1 (background) begins at 7200 s; faults.0 (crash) begins at"
    assert len(said) == 1
    assert late in said[0]
