"""Warnings about faults that a run skips, or can never survive."""

from __future__ import annotations

import re

import pytest
from builders.churn import PAIRS, scenario, spec
from draws.drawn_jobs import by_group_clock, by_messages

from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.rules import warnings_after, warnings_before
from psgdsim.sim.run import run_sim

SIZED = {"model": {"kind": "sized", "parameters": 64, "layers": 1}, "data": {"kind": "none"}, "trace": "off"}


def slow(rank, at_step):
    return {"kind": "slow", "rank": rank, "at_step": at_step, "factor": 2}


def skipped(engine, strategy, faults, **changes):
    given = scenario(strategy, faults=faults, max_steps=12, **SIZED, **changes)
    lines = [line for line in warnings_after(build(from_dict(given)), engine(given)) if "never happened" in line]
    return [int(i) for i in re.findall(r"faults\.(\d+)", "".join(lines))]


@pytest.mark.parametrize("engine", [by_group_clock, by_messages])
@pytest.mark.parametrize("kind", ["all_reduce", "diloco"])
def test_a_fault_is_skipped_while_its_group_is_out_or_after_the_end(engine, kind):
    crash = {"kind": "crash", "rank": 0, "at_step": 2, "restart_at_step": 9}
    faults = [crash, slow(1, 3), slow(0, 8), slow(2, 3), slow(1, 9), slow(3, 12), slow(3, 13)]
    assert skipped(engine, spec(kind, **PAIRS), faults) == [1, 2, 6]


def test_a_fault_of_a_worker_that_a_server_has_dropped_is_skipped():
    faults = [{"kind": "crash", "rank": 0, "at_step": 2}, slow(0, 3), slow(1, 3)]
    strategy = {"kind": "parameter_server", "on_peer_loss": "drop"}
    assert skipped(lambda given: run_sim(build(from_dict(given))), strategy, faults) == [1]


@pytest.mark.parametrize(
    ("settings", "is_warned"), [({"replicas": 4}, True), ({"shard": {"group": 4}}, True), ({"replicas": 2}, False)]
)
def test_one_group_of_all_ranks_cannot_survive_a_loss(settings, is_warned):
    lines = warnings_before(build(from_dict(scenario(spec("diloco", **settings), faults=[], **SIZED))))
    assert any("all 4 ranks form one group, so any loss ends the run" in line for line in lines) == is_warned


@pytest.mark.parametrize("engine", [by_group_clock, by_messages])
def test_a_fault_is_skipped_after_a_restart_or_a_timed_loss_in_its_round(engine):
    crash = {"kind": "crash", "rank": 1, "at": "45 ms", "restart_after": "1 s"}
    faults = [crash, slow(1, 4), slow(0, 4), slow(1, 1000)]
    assert skipped(engine, {"kind": "all_reduce"}, faults, checkpoint={"every": "2 steps"}) == [3]
    assert skipped(engine, spec("diloco", period=8), faults) == [1, 3]
