"""Small experiments for real runs; run as a script, this file is a worker of one of them.

    python real_programs.py worker HOST:PORT
    python real_programs.py relay HOST:PORT

The text that stands for the scenario is `PROGRAM WORLD_SIZE MULTICAST`.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import itertools
import os
import sys
from types import SimpleNamespace

import numpy as np

from psgdsim.base.errors import StrategyError
from psgdsim.base.system import signals
from psgdsim.core.metrics.measures import MetricSet
from psgdsim.core.node import Kernel
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.trace import RankLog
from psgdsim.real.net.mesh import TRAINING
from psgdsim.real.worker import main, relay
from psgdsim.scenario.fields import RealMode
from psgdsim.strategies.base import Strategy
from psgdsim.topologies import star

PAYLOAD = np.arange(50_000, dtype=np.float32)
ADD = Kernel("add", lambda a, b: a + b, "gradient")


async def exchange(node, task):
    """Every rank multicasts an array per step, and adds up what it gets."""
    total = np.zeros_like(PAYLOAD)
    others = [rank for rank in range(node.world_size) if rank != node.rank]
    step = 0
    while True:
        step += 1
        results = await node.gather(
            node.multicast(others, PAYLOAD * (node.rank + 1), tag=f"s{step}"),
            *(node.recv(other, tag=f"s{step}") for other in others),
        )
        for message in results[1:]:
            total = await node.compute(ADD, total, message.payload)
        node.record(loss=1.0 / step)
        if not await node.checkpoint(step, [{"w": total}]):
            return


async def _at_step_3(node, task, act):
    async def checkpoint(step, models):
        if node.phase == TRAINING and step == 3 and node.rank == 1:
            await act()
        return await type(node).checkpoint(node, step, models)

    node.checkpoint = checkpoint
    await exchange(node, task)


async def fails(node, task):
    async def act():
        raise ValueError("the loss is a walrus")

    await _at_step_3(node, task, act)


async def disagrees(node, task):
    async def act():
        raise StrategyError("rank 0 sent another checksum")

    await _at_step_3(node, task, act)


async def dies(node, task):
    async def act():
        signals.exit_by_signal(signals.KILL)

    await _at_step_3(node, task, act)


async def freezes(node, task):
    async def act():
        signals.send(os.getpid(), signals.SUSPEND)

    await _at_step_3(node, task, act)


async def hangs(node, task):
    async def act():
        print("rank 1 hangs now", flush=True)
        await asyncio.sleep(3600)

    await _at_step_3(node, task, act)


async def strands(node, task):
    async def act():
        await node.recv(0, tag="never sent")

    await _at_step_3(node, task, act)


async def leaves(node, task):
    """Rank 1 ends its program a step before the others do."""
    for step in (1, 2):
        if not await node.checkpoint(step, []) or (step == 1 and node.rank == 1):
            return


async def ponders(node, task):
    """Rank 1 waits for what a job of rank 0 sends late, while the program of rank 0 is at the end of a step."""

    async def send_late():
        await node.sleep(1.5)
        await node.send(1, None, tag="late")

    if node.rank == 0:
        node.spawn(send_late())
    else:
        await node.recv(0, tag="late")
    step = 1
    while await node.checkpoint(step, [{"w": PAYLOAD}]):
        step += 1


async def roams(node, task):
    """Every rank goes its own pace, freely."""
    for step in task.steps():
        await node.sleep(0.01 * (1 + node.rank))
        if not await node.checkpoint(step, [{"w": PAYLOAD * step}]):
            return


_ALL = (exchange, fails, disagrees, dies, freezes, hangs, strands, leaves, ponders, roams)
PROGRAMS = {program.__name__: program for program in _ALL}


def _record(**values):
    """Return a dataclass's instance, for parts of it are replaced."""
    return dataclasses.make_dataclass("Record", values)(**values)


def _evaluate_all(models, _replicas, _absent=()):
    return [{"train_loss": float(model["w"][1]), "test_accuracy": 0.5} for model in models]


def build(text):
    """Return the experiment that a text stands for."""
    program, world_size, multicast = text.split()
    if program == "unbuildable":
        raise StrategyError("there is no such data set")
    schedule = Schedule(last_step=6, evaluate_every=2)
    if program == "roams":
        schedule = dataclasses.replace(schedule, last_step=10**6, target_accuracy=0.5)
    real = SimpleNamespace(**dict(RealMode(heartbeat_timeout="60 s", join_timeout="60 s")), ports=range(1))
    topology = star(bandwidth=1e9, latency=0.0, multicast=multicast)
    evaluator = SimpleNamespace(evaluate_all=_evaluate_all)
    return _record(
        world_size=int(world_size),
        num_ranks=int(world_size),
        counting_ranks=range(int(world_size)),
        is_server_driven=False,
        has_ranks_outside_checkpoints=False,
        may_server_lead=False,
        initial_models=list,
        keeps_local=False,
        seeded_programs=lambda *_: contextlib.nullcontext(),
        resumed=None,
        repeated_rounds=0,
        is_protected=False,
        start_log=RankLog,
        end_time=lambda reports: max((each.rows[-1]["time"] for each in reports if each.rows), default=0.0),
        task=_record(
            model=SimpleNamespace(host=None, is_opaque=False, setup=SimpleNamespace(origins={})),
            dataset=SimpleNamespace(sites=(), agreement=None),
            backward=SimpleNamespace(leaf_nbytes=[PAYLOAD.nbytes]),
            schedule=schedule,
            evaluator=evaluator,
            measures=MetricSet(),
            steps=lambda: itertools.count(1),
            first_step=1,
            draws=lambda _number: (),
        ),
        strategy=Strategy(PROGRAMS[program], is_lock_step=program != "roams"),
        topology=topology,
        server_takes_workers_back=False,
        servers_in_turn=range(0),
        scenario=SimpleNamespace(
            name=program,
            world_size=int(world_size),
            num_servers=0,
            data=SimpleNamespace(sites=()),
            real=real,
            topology=SimpleNamespace(build=lambda: topology),
        ),
    )


if __name__ == "__main__":
    role, address = sys.argv[1:]
    host, port = address.replace("[", "").replace("]", "").rsplit(":", 1)
    if role == "relay":
        sys.exit(relay.main(host, int(port)))
    sys.exit(main.main(host, int(port), build=lambda welcome: build(welcome.scenario)))
