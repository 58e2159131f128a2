"""Skipped steps and rings without messages change nothing, whatever the faults: `trace: full` has neither.

`PSGDSIM_SKIPPING_RUNS=500 pytest tests/property/test_skipping.py` draws more runs.
"""

from __future__ import annotations

import os
import random
from dataclasses import replace
from typing import Any

import jax
import pytest
from builders.scenarios import sized_scenario, star

from psgdsim.core.trace import Outcome
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values.shapes import ShapeBackend

BASE = sized_scenario(
    "skipping", world_size=4, batch_size=4,
    model={"kind": "sized", "parameters": 300_001, "layers": 2}, topology=star("10 Mbit/s", "5 ms"),
    compute={"kind": "constant", "time": "1 s"}, without=["strategy", "max_steps"],
)  # fmt: skip
STRATEGIES = [
    {"kind": "all_reduce"},
    {"kind": "diloco", "period": 5},
    {"kind": "local_sgd", "period": 3, "post_local": 2},
    {"kind": "all_reduce", "algorithm": "tree"},
    {"kind": "all_reduce", "bucket_size": "1 kB"},
    {"kind": "diloco", "period": 12, "shard": {"group": 2}},
    {"kind": "all_reduce", "shard": {"stage": 2, "group": 2}},
    {"kind": "diloco", "period": 5, "chunk": "10 kB"},
]
COMPUTE = [
    *[BASE["compute"]] * 2,
    {"kind": "lognormal", "median": "1 s", "sigma": 0.2},
    {"kind": "fixed_slow_set", "time": "1 s", "delay": "0.3 s", "ranks": [1]},
]


def _faults(draws: random.Random, *, is_elastic: bool) -> list[dict[str, Any]]:
    def seconds(most: float) -> str:
        return f"{draws.uniform(0.1, most):.2f} s"

    rank, at, step = draws.randrange(4), seconds(60), draws.randrange(2, 40)
    options = [
        [{"kind": "crash", "rank": rank, "at": at, "restart_after": seconds(10)}],
        [{"kind": "crash", "rank": rank, "at_step": step, "restart_after": seconds(10)}],
        [{"kind": "crash", "rank": each, "at": at, "restart_after": seconds(10)} for each in range(4)],
        [{"kind": "crash", "mtbf": "150 s", "mttr": "5 s"}],
        [{"kind": "freeze", "rank": rank, "at": at, "for": seconds(6)}],
        [{"kind": "slow", "rank": rank, "at": at, "for": seconds(20), "factor": 3}],
        *[[{"kind": "join", "rank": 3, **draws.choice([{"at": at}, {"at_step": step}])}]] * is_elastic,
    ]
    return draws.choice(options)


def _draw(seed: int) -> dict[str, Any]:
    draws = random.Random(seed)
    policy, rates = draws.choice(["drop", "drop", "fail", "wait"]), {"write_rate": "1 MB/s", "read_rate": "2 MB/s"}
    strategy = STRATEGIES[seed % len(STRATEGIES)]
    return BASE | {
        "seed": seed,
        "strategy": strategy | {"on_peer_loss": policy},
        "compute": draws.choice(COMPUTE),
        "faults": [fault for _ in range(2) for fault in _faults(draws, is_elastic=policy != "fail")],
        "checkpoint": {"every": draws.choice(["13 steps", "25 s"]), **draws.choice([{}, rates])},
        "real": {"heartbeat_timeout": "3 s", "startup_time": draws.choice(["0 s", "2 s"])},
        **draws.choice([{"max_steps": 50}, {"max_time": "90 s"}]),
    }


def _numbers(outcome: Outcome, first_row: int) -> Any:
    """Return all results but the split of waiting and transfer, which differs within a ring."""
    rows = [[row | {"transfer_s": 0, "wait_s": 0} for row in each.rows[first_row:]] for each in outcome.reports]
    totals = [(each.sent_nbytes, each.samples, each.seconds["compute"]) for each in outcome.reports]
    membership = outcome.membership and outcome.membership.summary() | {"efficiency": None}
    return jax.tree.leaves(
        [str(outcome.error), outcome.time, outcome.restarts, membership, totals, rows, outcome.links]
    )


@pytest.mark.parametrize("seed", range(int(os.environ.get("PSGDSIM_SKIPPING_RUNS", "8"))))
def test_the_results_are_those_of_simulating_every_event(seed):
    experiment, shapes = build(from_dict(_draw(seed))), ShapeBackend()
    full, steps, off = (
        Simulation(
            replace(experiment, scenario=experiment.scenario.model_copy(update={"trace": level})), values=shapes
        ).run()
        for level in ("full", "steps", "off")
    )
    assert _numbers(steps, 0) == pytest.approx(_numbers(full, 0), rel=1e-7, abs=1e-7)
    assert _numbers(off, -1) == pytest.approx(_numbers(full, -1), rel=1e-7, abs=1e-7)


def _num_events(**changes: Any) -> int:
    simulation = Simulation(build(from_dict(BASE | {"trace": "off"} | changes)), values=ShapeBackend())
    assert simulation.run_totals().error is None
    return next(simulation.env._eid)


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, {"kind": "diloco", "period": 50, "on_peer_loss": "drop"}])
def test_the_steps_between_two_faults_cost_no_events(strategy):
    faults = [{"kind": "crash", "rank": 1, "at": "2000 s", "restart_after": "1000 s"}]
    changes = {"strategy": strategy, "faults": faults, "checkpoint": {"every": "7 d"}}
    assert _num_events(max_steps=40_000, **changes) == _num_events(max_steps=4000, **changes) < 1000


def test_local_steps_of_random_length_cost_one_event():
    def count(period: int) -> int:
        return _num_events(strategy={"kind": "diloco", "period": period}, compute=COMPUTE[2], max_steps=2 * period)

    assert count(500) == count(5)


def test_the_local_steps_of_sharded_islands_cost_no_events_once_they_repeat():
    def count(period: int) -> int:
        return _num_events(strategy={"kind": "diloco", "period": period, "shard": {"group": 2}}, max_steps=2 * period)

    assert count(500) == count(20)


def test_only_the_messages_around_a_crash_are_simulated():
    faults = [{"kind": "crash", "rank": 1, "at": "3 s"}]  # near the end of the ring
    changes = {"strategy": {"kind": "all_reduce", "on_peer_loss": "drop"}, "max_steps": 1, "world_size": 16}
    assert _num_events(faults=faults, **changes) < _num_events(faults=faults, trace="full", **changes) / 4
