"""The laws of the simulator's ways, over a grid of strategies and disturbances.

`pytest tests/property/test_ways.py -k "chunks and crash"` runs one cell.
"""

from __future__ import annotations

import itertools
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from draws.drawn_jobs import by_group_clock
from instruments.run_folders import assert_same_results, retimed

import psgdsim
from psgdsim.runs.results.summary import summarize
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim import fast_paths
from psgdsim.sim import run as engines
from psgdsim.sim.values import parallel

BASE = small_scenario(
    "grid", world_size=4, max_steps=12,
    data={"kind": "synthetic_classification", "num_samples": 400, "num_features": 12, "num_classes": 3},
    topology=star("100 Mbit/s", "1 ms"), compute={"kind": "constant", "time": "100 ms"}, evaluate={"every": "2 steps"},
    trace="steps", without=["strategy"],
)  # fmt: skip
LARGE = {"parameters": 100_003, "dtype": "bfloat16", "layers": 2, "width": 32}
TIMED = {"timed_as": LARGE}
SIZED = {"model": {"kind": "sized", **LARGE}, "data": {"kind": "none", "num_samples": 320}}

STRATEGIES = {
    "ring": {"kind": "all_reduce"},
    "chunks": {"kind": "all_reduce", "channels": 2, "chunk": "8 KiB"},
    "buckets": {"kind": "all_reduce", "bucket_size": "100 B"},
    "shards": {"kind": "all_reduce", "shard": {"stage": 3, "group": 2}},
    "direct": {"kind": "all_reduce", "algorithm": "direct"},
    "elastic": {"kind": "all_reduce", "on_peer_loss": "drop"},
    "local": {"kind": "local_sgd", "period": 3},
    "elastic_diloco": {"kind": "diloco", "period": 3, "on_peer_loss": "drop"},
    "gossip": {"kind": "d_psgd"},
    "server": {"kind": "parameter_server", "sync": "bsp"},
    "dropping_server": {"kind": "parameter_server", "sync": "bsp", "on_peer_loss": "drop"},
    "async_server": {"kind": "parameter_server", "sync": "async"},
    "fedavg": {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 2},
}
SAVED = {
    "checkpoint": {"every": "3 steps", "write_rate": "10 MB/s", "read_rate": "20 MB/s"},
    "real": {"startup_time": "20 ms"},
}
RANDOM = {"compute": {"kind": "shifted_exponential", "shift": "50 ms", "mean": "50 ms"}}
DISTURBANCES = {
    "calm": {},
    "stragglers": RANDOM,
    "shared_hosts": RANDOM | {"hosts": {"ranks_per_host": 2, "loopback": {"bandwidth": "1 Gbit/s", "per_rank": False}}},
    "max_time": RANDOM | {"max_time": "950 ms"},
    "freeze": {"faults": [{"kind": "freeze", "rank": 1, "at": "450 ms", "for": "200 ms"}]},
    "crash": SAVED | {"faults": [{"kind": "crash", "rank": 1, "at": "in a transfer", "restart_after": "300 ms"}]},
    "outage": SAVED | {"faults": [{"kind": "availability", "path": "outages.csv"}]},
}
OUTAGES = "time,count\n0,4\n0.55,0\n2,4\n2.45,0\n3,4\n"
NEVER = {"kind": "crash", "rank": 3, "at": "9 h", "restart_after": "1 min"}

USED = {
    fast_paths.VECTORIZED: "ring",
    fast_paths.SHORTCUTS: "elastic",
    fast_paths.SKIPPING: "local",
    fast_paths.TAPE: "async_server",
    fast_paths.SIDE_BY_SIDE: "gossip",
}
"""For each way that can be switched off, a strategy that must use it."""

_applies = fast_paths.FastPath.applies


def grid(*disturbances: str, without: tuple[str, ...] = ()) -> Any:
    """Parametrize a law over all strategies, and over some or all disturbances."""
    strategies = [name for name in STRATEGIES if name not in without]
    return pytest.mark.parametrize(
        ("strategy", "disturbance"), list(itertools.product(strategies, disturbances or DISTURBANCES))
    )


@pytest.fixture(autouse=True)
def _any_way_pays_off(monkeypatch, tmp_path):
    monkeypatch.setattr(engines, "pays_off", lambda *_: True)
    monkeypatch.setattr(parallel, "MIN_PARALLEL_VALUES", 0)
    monkeypatch.setattr(parallel, "core_budget", lambda: 2)
    monkeypatch.chdir(tmp_path)
    Path("outages.csv").write_text(OUTAGES, encoding="utf-8")


def simulated(
    scenario: dict[str, Any], *, only: set[fast_paths.FastPath] | None = None, run: Any = engines.run_sim
) -> Any:
    """Return the summary of a run, with its outcome; of the ways that can be switched off, it may use `only` these."""
    off = set() if only is None else USED.keys() - only
    experiment = build(from_dict(scenario))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fast_paths.FastPath, "applies", lambda way, given: way not in off and _applies(way, given))
        outcome = run(experiment)
    summary = summarize(experiment, "sim", outcome, 0.0)
    assert summary["status"] == "completed", summary["error"]
    assert not {way.name for way in off} & set(summary["ways"]) or scenario["strategy"].get("chunk")
    return summary | {"outcome": outcome}


def cell(strategy: str, disturbance: str, **changes: Any) -> dict[str, Any]:
    """Return the scenario of a cell; a crash comes just before the end of step 5, while its messages are in flight."""
    scenario = BASE | {"strategy": STRATEGIES[strategy]} | DISTURBANCES[disturbance] | changes
    if strategy == "shards" and "model" not in changes:
        scenario |= TIMED
    if disturbance == "crash":
        calm = simulated(scenario | {"faults": []})["outcome"]
        end = min(row["time"] for row in calm.rows if row["step"] == 5)
        scenario["faults"] = [scenario["faults"][0] | {"at": f"{end - 0.0007:.6f} s"}]
    print(json.dumps(scenario))  # shown if a law fails
    return scenario


def assert_same_clock(got: dict[str, Any], expected: dict[str, Any]) -> None:
    for key in ("steps", "samples", "bytes", "lost_steps", "committed_samples"):
        assert got.get(key) == expected.get(key), key
    assert got["time_s"] == pytest.approx(expected["time_s"], rel=1e-9)
    assert got.get("efficiency") == pytest.approx(expected.get("efficiency"), rel=1e-6)
    assert [each["time"] for each in got.get("restarts", ())] == pytest.approx(
        [each["time"] for each in expected.get("restarts", ())]
    )


def assert_same_models(got: dict[str, Any], expected: dict[str, Any], *, is_exact: bool) -> None:
    """Ways that compile several calls into one may round otherwise; the others give the same bits."""
    if is_exact:
        assert got["params_sha256"] == expected["params_sha256"]
    for name, array in expected["outcome"].models[0].items():
        np.testing.assert_allclose(got["outcome"].models[0][name], array, rtol=1e-4, atol=1e-6)


@grid()
def test_every_fast_path_matches_event_driven_time_bytes_and_parameters(strategy, disturbance):
    scenario = cell(strategy, disturbance)
    plain = simulated(scenario, only=set())
    for only in ({fast_paths.SHORTCUTS, fast_paths.SIDE_BY_SIDE}, {fast_paths.TAPE}, None):
        quick = simulated(scenario, only=only)
        assert_same_clock(quick, plain)
        assert_same_models(quick, plain, is_exact=only is not None and fast_paths.TAPE not in only)
    for only in (set(), None):
        clock = simulated(scenario, only=only, run=engines.run_clock)
        assert clock["ways"][0] == "no values"
        assert (clock["steps"], clock["bytes"]) == (plain["steps"], plain["bytes"])
        assert clock["time_s"] == pytest.approx(plain["time_s"], rel=1e-9)


@grid(without=("gossip", "server", "dropping_server", "async_server", "fedavg"))
def test_the_group_clock_has_the_times_of_plain_events_unless_it_says_that_it_estimates(strategy, disturbance):
    scenario = cell(strategy, disturbance, **SIZED)
    estimates = []
    quick = simulated(scenario, run=lambda _: replace(by_group_clock(scenario, estimates.append), engine="time only"))
    plain = simulated(scenario, only=set())
    error = 0.08 if strategy == "direct" else 0.02  # docs/evidence/time.md says why all-to-alls are less exact
    assert quick["time_s"] == pytest.approx(plain["time_s"], rel=error if estimates else 1e-6)
    for key in ("steps", "lost_steps", "samples", "bytes"):
        assert quick.get(key) == plain.get(key), key


@pytest.mark.parametrize(("way", "strategy"), USED.items(), ids=[way.name for way in USED])
def test_grid_covers_each_fast_path_and_the_summary_names_it(way, strategy):
    run = engines.run_clock if way is fast_paths.SKIPPING else engines.run_sim
    assert way.name in simulated(cell(strategy, "calm"), only={way, fast_paths.SHORTCUTS}, run=run)["ways"]


@grid()
def test_timed_as_has_the_clock_of_sized(strategy, disturbance):
    sized = cell(strategy, disturbance, **SIZED)
    timed = simulated(sized | {key: BASE[key] for key in SIZED} | TIMED)
    assert "timed_as" in timed["ways"]
    assert_same_clock(timed, simulated(sized))


@grid("stragglers", "shared_hosts", without=("elastic", "elastic_diloco", "dropping_server", "async_server", "fedavg"))
def test_a_retimed_run_equals_one_that_trains(strategy, disturbance, tmp_path):
    exact = {"execution": "exact"}
    source = psgdsim.run(cell(strategy, "calm", **exact), out="source")
    scenario = cell(strategy, disturbance, **exact)
    quick = retimed(scenario, source.folder, tmp_path / "retimed")
    assert "retiming" in quick.summary["ways"]
    assert_same_results(quick, psgdsim.run(scenario, out="trained"))


@grid("calm", "stragglers", "shared_hosts", "max_time")
def test_a_fault_that_never_happens_changes_nothing(strategy, disturbance):
    scenario = cell(strategy, disturbance, execution="exact")
    calm = simulated(scenario)
    idle = simulated(scenario | {"faults": [NEVER], "checkpoint": {"every": "100 steps"}})
    assert (idle["bytes"], idle["params_sha256"]) == (calm["bytes"], calm["params_sha256"])
    assert idle["time_s"] == pytest.approx(calm["time_s"], rel=1e-9)
    assert (idle["restarts"], idle["efficiency"]) == ([], pytest.approx(1.0))


@grid("stragglers", "max_time")
@pytest.mark.parametrize("saved", [{}, SAVED], ids=["unsaved", "saved"])
def test_a_fault_after_the_final_model_changes_nothing(strategy, disturbance, saved):
    scenario = cell(strategy, disturbance, **saved)
    calm = simulated(scenario | {"faults": [NEVER]})
    at = f"{calm['time_s'] + 1e-6:.9f} s"
    crashes = [{"kind": "crash", "rank": rank, "at": at} for rank in range(4)]
    for faults in (crashes, [{"kind": "freeze", "rank": 3, "at": at, "for": "1 h"}]):
        late = simulated(scenario | {"faults": [NEVER, *faults]})
        assert_same_clock(late, calm)
        assert late["params_sha256"] == calm["params_sha256"]


@grid("crash", "outage")
@pytest.mark.parametrize("clock", [{}, TIMED], ids=["own", "timed_as"])
def test_each_outage_restarts_once_and_the_run_completes_with_all_its_figures(strategy, disturbance, clock):
    scenario = cell(strategy, disturbance, **clock)
    run = simulated(scenario)
    survives_one = from_dict(scenario).strategy.build().recovery.survives_loss
    expected = {"outage": 2, "crash": 0 if survives_one else 1}[disturbance]
    assert (run["steps"], len(run["restarts"])) == (12, expected)
    assert 0 < run["efficiency"] <= 1
    assert run["committed_samples"] > 0


@pytest.mark.parametrize("down", ["crash", "freeze"])
@pytest.mark.parametrize("strategy", STRATEGIES)
def test_training_begins_when_the_first_machines_come(strategy, down):
    Path("late.csv").write_text("time,count\n0,0\n1200,4\n", encoding="utf-8")
    scenario = cell(strategy, "calm", execution="exact")
    calm = simulated(scenario | {"faults": [NEVER]})
    late = simulated(scenario | {"faults": [{"kind": "availability", "path": "late.csv", "down": down}]})
    assert late["time_s"] == pytest.approx(1200 + calm["time_s"], abs=1e-6)
    assert late["final"] == pytest.approx(calm["final"], rel=1e-4)


@grid("calm", "stragglers", "shared_hosts", "crash")
def test_an_extended_run_has_the_times_of_an_uninterrupted_one(strategy, disturbance):
    scenario = {"checkpoint": {"every": "3 steps"}} | cell(strategy, disturbance)
    whole = psgdsim.run(scenario, out="whole")
    short = psgdsim.run(scenario | {"max_steps": 6}, out="extended")
    extended = psgdsim.resume(short, overrides={"max_steps": 12})
    assert extended.summary["bytes"] == whole.summary["bytes"]
    assert extended.summary["final"] == pytest.approx(whole.summary["final"], rel=1e-4)
    assert list(extended.evals["step"]) == list(whole.evals["step"])
    np.testing.assert_allclose(extended.evals["time"], whole.evals["time"], rtol=1e-9)
    np.testing.assert_allclose(extended.steps["time"], whole.steps["time"], rtol=1e-9)


@pytest.mark.parametrize(
    "changes",
    [
        {
            "strategy": STRATEGIES["fedavg"] | {"local_parameters": ["*bias"]},
            "evaluate": {"every": "2 steps", "per_worker": True},
        },
        {"strategy": {"kind": "lag"}},
        {"strategy": {"kind": "all_reduce"}, "codec": {"kind": "qsgd", "coding": "elias"}},
    ],
    ids=["personal models", "a strategy that reads values", "sizes that depend on values"],
)
def test_no_figure_vanishes_where_the_clock_needs_values(changes):
    crash = {"kind": "crash", "rank": 1, "at": "750 ms", "restart_after": "200 ms"}
    run = simulated(BASE | SAVED | changes | {"faults": [crash]})
    calm = simulated(BASE | changes)
    assert run["efficiency"] == pytest.approx(run["samples"] / run["time_s"] * calm["time_s"] / calm["samples"])
