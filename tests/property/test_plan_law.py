"""The law of plans: a run of any listed candidate, at any value of the setting, takes the listed time."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest
from builders.scenarios import small_scenario, star

import psgdsim

METHODS = {
    "local SGD": {"strategy.kind": "local_sgd", "strategy.period": 4},
    "DiLoCo": {"strategy.kind": "diloco", "strategy.period": 3},
    "streaming": {"strategy.kind": "streaming_diloco", "strategy.period": 6, "strategy.fragments": 1},
    "server": {"strategy.kind": "parameter_server", "strategy.sync": "async"},
    "gossip": {"strategy.kind": "sgp"},
    "top-k": {"codec": {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.5}}},
}
STRAGGLERS = [
    {"kind": "constant", "time": "10 ms"},
    {"kind": "shifted_exponential", "shift": "5 ms", "mean": "10 ms"},
    {"kind": "trace_file", "path": "slow.csv", "time": "10 ms"},
]
DROP = {"kind": "all_reduce", "on_peer_loss": "drop"}
CONDITIONS: list[dict[str, Any]] = [
    {"faults": [{"kind": "crash", "rank": 1, "at": "50 ms", "restart_after": "100 ms"}], "strategy": DROP},
    {"timed_as": {"parameters": 20_000, "layers": 2, "width": 20}, "compute": STRAGGLERS[0]},
    {
        "faults": [{"kind": "availability", "path": "spot.csv"}],
        "checkpoint": {"every": "4 steps", "write_rate": "1 MB/s"},
    },
    {"faults": [{"kind": "slow", "factor": 5, "mtbf": "200 ms", "mttr": "100 ms"}]},
    {},
    {"optimizer.schedule": {"kind": "cosine", "total_steps": 24, "warmup_steps": 2, "final_factor": 0.5}},
]
"""Each seed takes the next; in the third, all machines vanish for a while."""

AXES = [{"topology.bandwidth": "30 kbit/s,10 Mbit/s"}, {"topology.latency": "1 ms,40 ms"}, {"world_size": "3,4"}]


def drawn(seed: int) -> tuple[dict[str, Any], dict[str, str]]:
    """Return a scenario whose sweep has two methods, and an axis."""
    choose, condition = random.Random(seed), dict(CONDITIONS[seed % len(CONDITIONS)])
    scenario = small_scenario(
        "law", seed=seed, world_size=3, batch_size=1,
        model={"kind": "quadratic", "dim": 8, "curvature": [1.5, 0.1] * 4}, data={"kind": "none"},
        optimizer={"kind": "sgd", "learning_rate": 1.0, "schedule": condition.pop("optimizer.schedule", None)},
        topology=star("1 Mbit/s", "1 ms"), compute=choose.choice(STRAGGLERS),
        target={"metric": "train_loss", "value": 0.01}, max_steps=24, evaluate={"every": "6 steps"},
        sweep={"settings": [{"name": name, **METHODS[name]} for name in choose.sample([*METHODS], 2)]},
    )  # fmt: skip
    return scenario | condition, choose.choice(AXES[: 2 if "checkpoint" in condition else 3])


@pytest.mark.real
@pytest.mark.parametrize("seed", range(len(CONDITIONS)))
def test_a_run_of_any_listed_candidate_takes_the_listed_time(seed, tmp_path, monkeypatch, record_property):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("psgdsim.planning.figure.save", lambda *_: None)
    (tmp_path / "slow.csv").write_text("t,worker,factor\n0.1,1,10\n")
    (tmp_path / "spot.csv").write_text("time,count\n0,3\n0.1,0\n0.3,3\n")
    scenario, over = drawn(seed)
    print(json.dumps(scenario), over)
    found = psgdsim.plan(scenario, over, seeds=1 + seed % 2, out="plan", jobs=1)
    assert all(found.points)
    listed = [(point, True) for points in found.candidates for point in points.values()]
    listed += [(point, False) for points in found.missed for point in points.values()]
    for i, (point, is_reached) in enumerate(listed):
        run = psgdsim.run(scenario, overrides=[f"{key}={value}" for key, value in point.setting.items()], out=f"run{i}")
        reruns = [run, *(psgdsim.run(folder / "scenario.yaml", out=f"run{i}-seed") for folder in point.folders[1:])]
        assert [each.summary["time_s"] for each in reruns] == pytest.approx(point.times, rel=1e-6), point.name
        assert tuple(each.summary["bytes"]["total"] for each in reruns) == point.nbytes
        assert not is_reached or {each.summary["ended_by"] for each in reruns} == {"target"}
    record_property("runs", sum(len(point.times) for point, _ in listed))
