"""The trace counts the network's events that exceed its limit."""

import json

import pytest
from builders.fault_cases import BASE

import psgdsim
from psgdsim.scenario.experiment import Experiment

ROWS = [[f"{i} us", "host0.up", f"{i + 10} Mbit/s"] for i in range(1, 11)]
ON_GROUP_CLOCK = {
    "world_size": 40,
    "model": {"kind": "sized", "parameters": 1000},
    "data": {"kind": "none"},
    "strategy": {"kind": "all_reduce", "algorithm": "ring"},
}


def count_events(folder, settings):
    """Return the number of link changes in a run's trace, and the number of all events, kept or dropped."""
    result = psgdsim.run(
        {**BASE, **settings, "max_steps": 1, "changes": [{"kind": "bandwidth_trace", "rows": ROWS}]}, out=folder
    )
    assert ("group clock" in result.summary["ways"]) == bool(settings)
    trace = json.loads((folder / "trace.json").read_text())
    kinds = [event["cat"] for event in trace["traceEvents"] if event["ph"] == "X"]
    return kinds.count("change"), len(kinds) + trace["otherData"]["dropped_events"]


@pytest.mark.parametrize("settings", [{}, ON_GROUP_CLOCK], ids=["events", "group clock"])
def test_dropped_network_events_are_counted(tmp_path, monkeypatch, settings):
    num_changes, total = count_events(tmp_path / "all", settings)
    assert num_changes == len(ROWS)
    monkeypatch.setattr(Experiment, "max_simulated_events", lambda _, rank=None: 3 if rank is None else 999)
    assert count_events(tmp_path / "few", settings) == (3, total)
