"""A signal ends a simulation of the clock alone; no other engine repeats it."""

from __future__ import annotations

import signal

import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.base.errors import Interrupted
from psgdsim.runs.retiming import retime
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.run import run_clock, run_sim
from psgdsim.sim.simulation import Simulation

SIZED = sized_scenario(
    world_size=4, parameters=1000, max_steps=5,
    topology=star("1 Gbit/s", "1 ms"), compute={"kind": "constant", "time": "1 s"}, without=["strategy"],
)  # fmt: skip
CRASH = {"faults": [{"kind": "crash", "rank": 1, "at": "2.5 s"}]}


def signal_in(number, monkeypatch):
    """Raise SIGTERM at the start of the simulation with this number; return the list of simulations."""
    started = []
    for engine, name in ((Simulation, "_process_events"), (GroupClockRun, "_train")):

        def start(self, original=getattr(engine, name)):  # noqa: B008
            if self not in started:
                started.append(self)
                if len(started) == number:
                    signal.raise_signal(signal.SIGTERM)
            original(self)

        monkeypatch.setattr(engine, name, start)
    return started


@pytest.mark.parametrize("kind", ["all_reduce", "ad_psgd"])
def test_a_signal_ends_the_clock(kind, monkeypatch):
    started = signal_in(1, monkeypatch)
    outcome = run_clock(build(from_dict({**SIZED, "strategy": {"kind": kind}})))
    assert isinstance(outcome.error, Interrupted)
    assert len(started) == 1


@pytest.mark.parametrize("world_size", [4, 128])
def test_a_signal_in_the_run_without_faults_stops_the_run_and_keeps_its_steps(world_size, tmp_path, monkeypatch):
    scenario = {**SIZED, **CRASH, "world_size": world_size, "strategy": {"kind": "all_reduce", "on_peer_loss": "drop"}}
    started = signal_in(0, monkeypatch)
    run_sim(build(from_dict(scenario)))
    signal_in(len(started), monkeypatch)
    with pytest.raises(Interrupted):
        psgdsim.run(scenario, out=tmp_path / "run")
    summary = psgdsim.load_run(tmp_path / "run").summary
    assert (summary["status"], summary["steps"]) == ("stopped", 5)


def test_a_signal_ends_retiming(tiny, tmp_path, monkeypatch):
    source = psgdsim.run(tiny, out=tmp_path / "run").folder
    signal_in(1, monkeypatch)
    with pytest.raises(Interrupted):
        retime(build(from_dict(tiny)), source, None)
