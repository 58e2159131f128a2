"""A new kind of fault needs only its class and its factory: both drivers and the checks follow from its effects."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from builders.fault_cases import BASE, faults_of, simulate

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.real.control import emulation
from psgdsim.runs.emulation.cluster import SimulatedCluster
from psgdsim.scenario import from_dict
from psgdsim.scenario.disturbances.fault_kinds import Ranks, Step
from psgdsim.scenario.disturbances.faults import (
    DisconnectEffect,
    Fault,
    FaultTiming,
    SuspendEffect,
    ThrottleEffect,
    register_fault,
)
from psgdsim.scenario.experiment import build


@dataclass(frozen=True)
class Overload(Fault):
    kind, rank_key = "test_overload", "ranks"
    effects = (DisconnectEffect(), ThrottleEffect(3.0))


@register_fault(Overload.kind)
def overload(ranks: Ranks, at: float, seconds: float) -> Fault:
    """Slow down some ranks, and cut them off."""
    return Overload(FaultTiming(at, None, None, seconds, None), ranks)


@dataclass(frozen=True)
class Swapping(Fault):
    kind = "test_swapping"
    effects = (ThrottleEffect(2.0), SuspendEffect())


@register_fault(Swapping.kind)
def swapping(ranks: Ranks, at_step: Step, seconds: float) -> Fault:
    """Stop each of some ranks when it begins a step."""
    return Swapping(FaultTiming(None, at_step, None, seconds, None), ranks)


OVERLOAD = {"kind": Overload.kind, "ranks": [1, 2], "at": 0.05, "seconds": 0.5}
SWAPPING = {"kind": Swapping.kind, "ranks": [1, 2], "at_step": 2, "seconds": 0.5}


def test_composite_fault_equals_its_separate_effects():
    times = {"at": "50 ms", "for": "500 ms"}
    slow = [{"kind": "slow", "rank": rank, "factor": 3, **times} for rank in (1, 2)]
    one, three = simulate(faults=[OVERLOAD]), simulate(faults=[{"kind": "cut", "ranks": [1, 2], **times}, *slow])
    assert one.time == three.time > simulate(faults=slow).time
    assert faults_of(one) == faults_of(three)


def test_composite_fault_affects_each_of_its_ranks():
    events = faults_of(simulate(faults=[SWAPPING]))
    assert {rank: {name for name, _, _ in own} for rank, own in events.items()} == {
        rank: {"2x slower", "freeze"} for rank in (1, 2)
    }


def test_composite_fault_sends_freeze_and_thaw_to_an_emulated_rank():
    cluster, told = SimulatedCluster(build(from_dict({**BASE, "faults": [SWAPPING]}))), []
    cluster.start(lambda rank, notice, due: told.append((due, rank, notice)))
    cluster.receive(2, emulation.FaultStepStarted(2), 1.0)
    cluster.advance(10.0)
    assert told == [(1.0, 2, emulation.FreezeRank(returns=True)), (1.5, 2, emulation.ThawRank())]


@pytest.mark.parametrize(
    ("ranks", "mode", "message"),
    [
        ([4], "sim", "ranks: expected ranks of 0 to 3; got 4"),
        ([0, 1, 2, 3], "sim", "ranks: expected some of the ranks"),
        ([1], "real", "faults: real mode cannot carry these out"),
    ],
)
def test_invalid_composite_fault_is_refused(ranks, mode, message, tmp_path):
    with pytest.raises(ScenarioError, match=message):
        psgdsim.run({**BASE, "faults": [{**OVERLOAD, "ranks": ranks}]}, mode=mode, out=tmp_path / "run")
