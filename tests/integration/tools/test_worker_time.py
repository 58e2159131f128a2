"""The shares of a worker's time leave out the servers."""

from __future__ import annotations

import json

import pytest
from builders.finished_run import accept_edits
from builders.scenarios import star

import psgdsim
from psgdsim.report import series
from psgdsim.report.explain.limits import main_bottleneck
from psgdsim.report.metrics import worker_seconds

COMPUTING = {
    "world_size": 2,
    "compute": {"kind": "constant", "time": "100 ms"},
    "topology": star("1 Gbit/s", "100 us"),
}
SHARDED = {"kind": "ssgd", "servers": 3}


def without_worker_seconds(run):
    """Open a run again whose summary lacks that entry, as an older one does."""
    summary = {key: value for key, value in run.summary.items() if key != "worker_seconds"}
    (run.folder / "summary.json").write_text(json.dumps(summary), encoding="utf-8")
    accept_edits(run.folder)
    return psgdsim.load_run(run.folder)


def test_idle_servers_are_no_waiting_workers(tiny, tmp_path):
    run = psgdsim.run(tiny | COMPUTING | {"strategy": SHARDED, "trace": "off"}, out=tmp_path / "run")
    assert series.time_breakdown([[run]])["compute"][0] > 99
    assert psgdsim.compare(run).rows[0].measures["waiting"].mean < 0.01
    assert main_bottleneck(run) is None


def test_dismissed_workers_do_not_wait_for_a_stragglers_last_gradient(tiny, tmp_path):
    compute = {"kind": "fixed_slow_set", "time": "100 ms", "delay": "5 s", "ranks": [0]}
    run = psgdsim.run(tiny | COMPUTING | {"strategy": "asgd", "compute": compute}, out=tmp_path / "run")
    assert series.time_breakdown([[run]])["wait"][0] < 1
    assert series.time_breakdown([[without_worker_seconds(run)]])["wait"][0] < 1


@pytest.mark.parametrize(("strategy", "trace"), [("ssgd", "steps"), (SHARDED, "off")])
def test_worker_seconds_are_recomputed_if_missing_from_the_summary(strategy, trace, tiny, tmp_path):
    run = psgdsim.run(tiny | COMPUTING | {"strategy": strategy, "trace": trace}, out=tmp_path / "run")
    assert worker_seconds(without_worker_seconds(run)) == pytest.approx(run.summary["worker_seconds"], abs=1e-6)
