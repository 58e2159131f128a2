"""The steady time of a step, against sums by hand and long runs."""

from __future__ import annotations

from typing import Any

import pytest
from builders.scenarios import sized_scenario, star

from psgdsim import scenario
from psgdsim.scenario.experiment import build
from psgdsim.sim import step_time
from psgdsim.sim.run import run_sim
from psgdsim.sim.step_time import StepTimer
from psgdsim.sim.values import tracing

JOB: dict[str, Any] = sized_scenario(
    "job", world_size=4, max_steps=1,
    model={"kind": "sized", "parameters": 25_000_000, "layers": 3}, topology=star("1 Gbit/s", "0 s"),
    compute={"kind": "constant", "time": "100 ms"},
)  # fmt: skip
RING = 2 * 3 / 4 * 0.8
SMALL = "model={kind: quadratic, dim: 4}"
LARGE = "timed_as={parameters: 25000000, layers: 3}"


@pytest.mark.parametrize(
    ("override", "seconds"),
    [
        ("faults=[{kind: crash, rank: 1, at_step: 1}]", 0.1 + RING),
        ("strategy.double_buffer=true", RING),
        ("strategy={kind: local_sgd, period: 4, post_local: 6}", 0.1 + RING / 4),
        ("strategy={kind: streaming_diloco, period: 6}", 0.1 + (RING - 3 * 0.1) / 6),
    ],
)
def test_a_step_takes_the_time_found_by_hand(override: str, seconds: float) -> None:
    step = StepTimer()(scenario.read(JOB, [override]))
    assert (step.seconds, step.utilisation) == pytest.approx((seconds, 0.1 / seconds), rel=1e-3)


@pytest.mark.parametrize(
    "override", ["strategy={kind: streaming_diloco, period: 6, delay: 3}", "network.tcp=linux", "strategy={kind: asgd}"]
)
def test_a_step_takes_what_it_adds_to_a_long_run(override: str) -> None:
    given = scenario.read(JOB, [override, "topology.latency=10 ms", "trace=steps"])
    short, long = (run_sim(build(scenario.read(given, [f"max_steps={num}"]))).time for num in (36, 108))
    assert StepTimer()(given).seconds == pytest.approx((long - short) / 72, rel=0.01)


@pytest.mark.parametrize(
    ("overrides", "num_bits"), [([], 8e8), ([SMALL, LARGE], 8e8), ([SMALL, "model.dim=2500000"], 8e7)]
)
def test_many_workers_take_the_group_clock_and_one_trace(
    monkeypatch: pytest.MonkeyPatch, overrides: list[str], num_bits: float
) -> None:
    monkeypatch.delattr("psgdsim.sim.run.Simulation")
    given = scenario.read(JOB, [*overrides, "world_size=128"])
    timer = StepTimer()
    timer(given)
    monkeypatch.delattr(step_time, "build")
    monkeypatch.delattr(tracing, "trace_kernel")
    again = timer(scenario.read(given, ["topology.bandwidth=2 Gbit/s", "compute.time=50 ms"]))
    assert again.seconds == pytest.approx(0.05 + 2 * 127 / 128 * num_bits / 2e9, rel=2e-3)
