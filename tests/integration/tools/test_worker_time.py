"""The shares of a worker's time leave out the servers."""

from __future__ import annotations

import pytest

import psgdsim
from psgdsim.report import series
from psgdsim.report.explain.limits import limit_of
from psgdsim.report.metrics import worker_seconds

COMPUTING = {
    "world_size": 2,
    "compute": {"kind": "constant", "time": "100 ms"},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "100 us"},
}
SHARDED = {"kind": "ssgd", "servers": 3}


def test_idle_servers_are_no_waiting_workers(tiny, tmp_path):
    run = psgdsim.run(tiny | COMPUTING | {"strategy": SHARDED, "trace": "off"}, out=tmp_path / "run")
    assert series.breakdown([[run]])["compute"][0] > 99
    assert psgdsim.compare(run).rows[0].measures["waiting"].mean < 0.01
    assert limit_of(run) is None


@pytest.mark.parametrize(("strategy", "trace"), [("ssgd", "steps"), (SHARDED, "off"), ("asgd", "steps")])
def test_the_steps_tell_the_workers_time_if_a_summary_lacks_it(strategy, trace, tiny, tmp_path):
    run = psgdsim.run(tiny | COMPUTING | {"strategy": strategy, "trace": trace}, out=tmp_path / "run")
    recorded = run.summary.pop("worker_seconds")
    assert worker_seconds(run) == pytest.approx(recorded, abs=1e-3 if strategy == "asgd" else 1e-6)
