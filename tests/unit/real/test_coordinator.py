"""real.coordinator.run: what it tells of a run under way, signals, and that it leaves accelerators to the workers."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import psgdsim
from psgdsim.core.stop_rules import Schedule
from psgdsim.real.control.messages import Heartbeat
from psgdsim.real.coordinator.checkpoints import CheckpointCollector
from psgdsim.real.coordinator.members import SignalReceived
from psgdsim.real.coordinator.run import Coordinator
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.fields import RealMode
from psgdsim.strategies.base import Strategy
from psgdsim.topologies.star import star


def conductor(progress=None):
    experiment = SimpleNamespace(
        world_size=2,
        num_ranks=2,
        counting_ranks=range(2),
        strategy=Strategy(None),
        task=SimpleNamespace(schedule=Schedule(last_step=6), measures=SimpleNamespace(scores_mean=False)),
        scenario=SimpleNamespace(
            world_size=2,
            num_servers=0,
            data=SimpleNamespace(sites=()),
            real=RealMode(),
            topology=SimpleNamespace(build=lambda: star(None, 0.0)),
        ),
        server_takes_workers_back=False,
        resumed=None,
        is_server_driven=False,
        has_ranks_outside_checkpoints=False,
    )
    return Coordinator(experiment, "", token="", progress=progress)


def test_progress_is_that_of_rank_0_with_the_bytes_of_all():
    told = []
    run = conductor(lambda *values: told.append(values))
    beats = [Heartbeat(step=2, time=1.5, loss=0.5, nbytes=nbytes) for nbytes in (10, 20)]
    zero, one = (
        SimpleNamespace(
            name=f"rank {i}", is_lost=False, is_rejoining=False, is_server=False, progress=beat, nbytes_before=0
        )
        for i, beat in enumerate(beats)
    )
    run._membership.workers |= {0: zero, 1: one}
    run._on_heartbeat(one)
    run._on_heartbeat(zero)
    assert told == [(1.5, 2, 6, 0.5, 30)]


def test_an_interrupt_is_an_event_at_any_time():
    run = conductor()
    run.interrupt(signal.SIGINT)

    async def main():
        run._loop = asyncio.get_running_loop()
        run.interrupt(signal.SIGTERM)
        return [await run._membership.events.get() for _ in range(2)]

    assert asyncio.run(main()) == [SignalReceived(signal.SIGINT), SignalReceived(signal.SIGTERM)]
    run.interrupt(signal.SIGTERM)
    assert run._membership.events.empty()


def test_what_a_coordinator_builds_starts_no_backend_of_jax(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2] / "support"), prepend=os.pathsep)
    script = Path(__file__).parents[2] / "support" / "instruments" / "backends.py"
    ended = subprocess.run([sys.executable, script], capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")


def test_an_evaluation_that_arrives_after_its_checkpoint_is_saved_with_it(tiny, tmp_path):
    run = psgdsim.run(tiny | {"checkpoint": {"every": "4 steps"}}, out=tmp_path / "run")
    journal, late = Mock(run_folder=run.folder), {"step": 4, "time": 1.0, "test_loss": 0.5}
    evaluations = Mock(rows_until=lambda _: [late])
    collector = CheckpointCollector(build(from_dict(tiny)), journal, Mock(), evaluations, list, print)
    collector._saved_step = 4
    asyncio.run(collector.finish())
    [saved] = journal.save.call_args.args
    assert (saved.step, saved.evals, len(saved.ranks)) == (4, [late], 3)
