"""A run that only time can end, and in which none passes, ends with an error that says so."""

from __future__ import annotations

import signal

import pytest
from builders.fault_cases import BASE, simulate
from builders.scenarios import star

from psgdsim.base.errors import Interrupted, Standstill
from psgdsim.core.node import Kernel
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.ranks import standstill
from psgdsim.sim.run import run_sim

STILL = star(None, "0 s")
QUICK = {**STILL, "bandwidth": "1000000 Tbit/s"}
NO_TIME = {"kind": "constant", "time": "0 s"}
ENDLESS = {"max_steps": None, "max_time": "1 s", "topology": STILL, "compute": NO_TIME}
ASYNC = {"kind": "parameter_server", "sync": "async"}


@pytest.fixture(autouse=True)
def _few(monkeypatch):
    monkeypatch.setattr(standstill, "MAX_STALLED_STEPS", 50)


def outcome(**changes):
    return run_sim(build(from_dict({**BASE, **ENDLESS, **changes})))


@pytest.mark.parametrize(
    ("changes", "engine"),
    [
        ({"world_size": 1, "topology": BASE["topology"]}, "event-driven"),
        ({"world_size": 2, "execution": "exact"}, "event-driven"),
        ({"world_size": 3, "strategy": {"kind": "local_sgd", "period": 7}}, "vectorized"),
        ({"world_size": 3, "strategy": {"kind": "d_psgd"}}, "vectorized"),
        ({"world_size": 2, "strategy": ASYNC}, "event-driven"),
        ({"world_size": 40, "trace": "steps", "topology": QUICK, "strategy": ASYNC}, "event-driven"),
    ],
)
def test_standstill_is_detected_when_steps_take_no_time(changes, engine):
    ended = outcome(**changes)
    assert isinstance(ended.error, Standstill)
    assert "max_time never comes" in str(ended.error)
    assert (ended.engine, ended.time) == (engine, pytest.approx(0.0, abs=1e-9))


def test_standstill_is_detected_when_the_clock_stops_mid_run():
    """A rank that has nothing to say any more is silent for ever."""

    async def program(node, task):
        step = 0
        goes_on = True
        while goes_on:
            step += 1
            await node.sleep(0.1 if step < 5 else 0.0)
            goes_on = await node.checkpoint(step, [])

    ended = simulate(program, **ENDLESS, world_size=1, evaluate={"every": None})
    assert isinstance(ended.error, Standstill)
    assert ended.time == pytest.approx(0.4)


def test_steps_in_no_time_are_fine_while_others_take_some():
    strategy = {"kind": "local_sgd", "period": 60}
    ended = outcome(world_size=2, strategy=strategy, topology=BASE["topology"], max_time="10 ms")
    assert ended.error is None
    assert ended.time >= 0.01


def test_steps_in_no_time_are_fine_where_their_number_ends_the_run():
    assert outcome(world_size=1, max_steps=200).error is None


def test_a_program_that_never_waits_hears_signals():
    """Python runs the handler at once, and the run ends with its next step."""

    async def program(node, task):
        for step in range(1, 1000):
            if step == 10:
                signal.raise_signal(signal.SIGTERM)
            await node.compute(Kernel("nothing", lambda: 0))
            await node.checkpoint(step, [])

    ended = simulate(program, **{**ENDLESS, "max_steps": 1000}, world_size=1, evaluate={"every": None})
    assert isinstance(ended.error, Interrupted)
    assert len(ended.reports[0].rows) == 10
