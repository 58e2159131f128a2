"""What real runs keep: workers get the scenario, and what it says of the trace."""

from __future__ import annotations

import json

import pytest
from builders.scenarios import PATIENT

import psgdsim
from psgdsim.report.explain import explain

pytestmark = pytest.mark.real


@pytest.mark.parametrize(("level", "num_rows"), [("full", 4), ("steps", 4), ("off", 1)])
def test_workers_follow_the_trace_level(tiny, tmp_path, level, num_rows):
    run = psgdsim.run({**tiny, **PATIENT, "world_size": 2, "trace": level}, mode="real", out=tmp_path / "run")
    assert [(run.steps["rank"] == rank).sum() for rank in range(2)] == [4, num_rows]
    assert run.steps["step"].max() == run.summary["steps"] == 4
    events = json.loads((tmp_path / "run" / "trace.json").read_text(encoding="utf-8"))["traceEvents"]
    assert any(event["ph"] == "X" for event in events) == (level == "full")
    if level == "full":
        found = explain(tmp_path / "run")
        assert found.rounds == 4
        assert sum(bound.part for bound in found.bounds) == pytest.approx(1)
        assert {"gradients", "messages"} <= {
            bound.what.split(",")[0].split(" of ")[0].split(" from ")[0] for bound in found.bounds
        }
