"""real.coordinator.barriers: ranks that lose each other in a run that goes on are named, once."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from clusters import quiet_group

from psgdsim.core.stop_rules import Schedule
from psgdsim.real.control import messages
from psgdsim.real.coordinator.barriers import TrainingController
from psgdsim.real.coordinator.members import MemberLeft, MessageReceived
from psgdsim.strategies import Recovery
from psgdsim.strategies.base import Strategy


def test_a_worker_that_is_cut_off_from_the_server_is_named_and_one_that_died_is_not_named_twice():
    async def main():
        group = quiet_group.group(3, num_servers=1)
        workers = group.membership.workers
        experiment = SimpleNamespace(
            task=SimpleNamespace(schedule=Schedule(last_step=9)),
            strategy=Strategy(None, is_lock_step=False, recovery=Recovery(survives_loss=True)),
            resumed=None,
            counting_ranks=[3],
            is_server_driven=True,
        )
        silence, death = "it sent no heartbeat for 5 s", "its connection ended"
        group.membership.events.put_nowait(MemberLeft(workers[0], death))
        for rank, lost in ((1, {3: silence, 0: death}), (2, {0: death}), (3, {0: death, 1: silence})):
            group.membership.events.put_nowait(MessageReceived(workers[rank], messages.ProgramFinished(1.0, lost)))
        await TrainingController(experiment, group.supervisor).run()
        return group.membership.warnings

    assert asyncio.run(main()) == [
        "rank 1 lost rank 3 (server), and the run continued: it sent no heartbeat for 5 s",
    ]
