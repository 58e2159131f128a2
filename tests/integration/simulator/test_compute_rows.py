"""A compute time that names the rows it was measured for is scaled to those that a rank has."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario, star
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.core.compute_times import ComputeTime, compute_times, register_compute_time
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

STILL = star(None, "0 s")
CONSTANT = {"kind": "constant", "time": "120 ms"}
BASE = small_scenario(
    "rows", world_size=1, max_steps=3,
    model={"kind": "quadratic", "noise": 0.5}, data={"kind": "none"}, topology=STILL,
    evaluate={"every": None, "max_rows": 1024},
)  # fmt: skip
MODELS = [
    CONSTANT,
    {"kind": "exponential", "mean": "100 ms"},
    {"kind": "shifted_exponential", "shift": "20 ms", "mean": "10 ms"},
    {"kind": "load_scaled_shifted_exponential", "time": "20 ms", "straggling": 1.0},
    {"kind": "pareto", "scale": "20 ms", "shape": 2.0},
    {"kind": "lognormal", "median": "20 ms", "sigma": 0.5},
    {"kind": "bernoulli_slowdown", "time": "20 ms", "delay": "0 s", "probability": 0.5},
    {"kind": "fixed_slow_set", "time": "20 ms", "delay": "0 s", "ranks": [0]},
    {"kind": "markov", "fast": "20 ms", "slow": "90 ms", "to_slow": 0.5, "to_fast": 0.5},
    {"kind": "trace_file", "path": "factors.csv", "time": "20 ms"},
    {"kind": "flops", "rate": "1 kFLOP/s"},
]


def run(folder, **changes):
    """Return the summary of a run, and what was said about it."""
    said: list[str] = []
    result = psgdsim.run({**BASE, **changes}, out=folder, announce=said.append)
    return result.summary, [line for line in said if line.startswith("compute:")]


def test_every_kind_of_compute_time_is_tried_here():
    assert {part.name for part in compute_times if part.module.startswith("psgdsim.")} == {
        *(model["kind"] for model in MODELS),
        "measured",
    }


@pytest.mark.parametrize("model", MODELS, ids=lambda model: model["kind"])
def test_doubling_compute_rows_halves_the_compute_time(model, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "factors.csv").write_text("t,worker,factor\n0,0,3\n")
    as_it_is, scaled = (run(name, compute={**model, "rows": rows})[0] for name, rows in (("a", 4), ("b", 8)))
    factor = 1 if model["kind"] == "flops" else 2  # these are counted for whatever rows there are
    assert as_it_is["time_s"] == pytest.approx(factor * scaled["time_s"], rel=0.25 if factor == 1 else 1e-12)
    assert run("c", compute=model)[0]["time_s"] == as_it_is["time_s"]


@pytest.mark.parametrize(
    ("strategy", "engine"),
    [
        ({"kind": "all_reduce"}, "event-driven"),
        ({"kind": "parameter_server"}, "event-driven"),
        ({"kind": "local_sgd", "period": 1}, "event-driven"),
        ({"kind": "all_reduce", "algorithm": "ring"}, "vectorized"),
        ({"kind": "parameter_server", "sync": "async"}, "tape"),
    ],
)
def test_the_same_rows_on_more_workers_take_less_time(strategy, engine, tmp_path):
    sizes = (1, 2, 4) if engine == "event-driven" else (40, 60)
    topology = {**STILL, "bandwidth": "1000000 Tbit/s"}
    how = {"trace": "full" if engine == "event-driven" else "steps", "topology": topology}
    for num in sizes:
        changes = {"world_size": num, "batch_size": None, "global_batch_size": 120, "strategy": strategy}
        summary, said = run(tmp_path / str(num), **changes, **how, compute={**CONSTANT, "rows": 120})
        assert (way_of_values(summary), summary["time_s"]) == (engine, pytest.approx(3 * 0.120 / num, rel=1e-9))
        assert said == []


def test_a_time_without_rows_is_that_of_a_worker_in_the_file(tmp_path):
    for num in (2, 4):
        summary, said = run(
            tmp_path / str(num), batch_size=None, global_batch_size=120, world_size=num, compute=CONSTANT
        )
        assert (summary["time_s"], said) == (pytest.approx(3 * 0.120), [])


def test_a_measured_time_keeps_the_rows_that_it_was_measured_for():
    ticks = iter(range(1000))
    changes = {"batch_size": None, "global_batch_size": 10, "world_size": 3, "compute": {"kind": "measured"}}
    resolved = build(from_dict({**BASE, **changes}), clock=lambda: float(next(ticks))).scenario
    assert resolved.compute.document() == {"kind": "constant", "time": "1 s", "rows": 3, "device": None}


def test_custom_compute_time_models_accept_the_rows_key():
    @register_compute_time("test_own_rows")
    def own(rows: int = 7) -> ComputeTime:
        return ComputeTime(lambda _rank, _rng: lambda _now, load: load, float(rows))

    @register_compute_time("test_rows_for_all")
    def plain() -> ComputeTime:
        return ComputeTime(lambda _rank, _rng: lambda _now, load: load, 1.0)

    assert from_dict({**BASE, "compute": {"kind": "test_rows_for_all", "rows": 5}}).compute.build().rows == 5
    theirs = from_dict({**BASE, "compute": {"kind": "test_own_rows", "rows": 5}}).compute.build()
    assert (theirs.mean, theirs.rows) == (5.0, None)  # a parameter of one's own means what one says
