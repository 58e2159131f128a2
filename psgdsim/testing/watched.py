"""A simulation that can be cancelled and that reports leftover coroutines and messages."""

from __future__ import annotations

import math
from typing import Final

from psgdsim.base.errors import StrategyError
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.inbox import OrderedInbox
from psgdsim.sim.simulation import Simulation

TIME_LIMIT: Final = 1e7
"""A run that lasts this long [s of virtual time] is assumed never to end."""


class CancelledRunError(StrategyError):
    """A run was cancelled on purpose."""


def set_time_limit(simulation: Simulation, limit: float) -> None:
    """Fail a run that is deadlocked at time `limit` [s], or still runs at twice that time."""
    simulation.env.call_at(limit, simulation.programs.look)  # finds a deadlock, which the next event would hide
    simulation.env.call_at(2 * limit, lambda: simulation.programs.fail(0, StrategyError("the run never ends")))


class WatchedSimulation(Simulation):
    """A simulation that reports leftover coroutines and messages, and cancels all programs at `cancel_at` [s]."""

    def __init__(self, experiment: Experiment, cancel_at: float = math.inf) -> None:
        super().__init__(experiment)
        set_time_limit(self, TIME_LIMIT)
        self.was_cancelled = False
        if cancel_at < math.inf:
            self.env.timeout(cancel_at).callbacks.append(lambda _: self._cancel())

    def _cancel(self) -> None:
        """End the run as an error does."""
        self.was_cancelled = True
        self.programs.fail(0, CancelledRunError("cancelled on purpose"))

    def unfinished(self) -> list[str]:
        """Describe the coroutines that should have ended with the run but did not."""
        num_running = {node.rank: len(node.jobs) + len(node.mailbox.waiters) for node in self.nodes}
        problems = [f"rank {rank}: {num} coroutines still run" for rank, num in num_running.items() if num]
        cancelled = [program for program in self.programs.running.values() if program.is_cancelled]
        return problems + [str(program.error) for program in cancelled if program.error is not None]

    def unreceived(self) -> dict[int, list[str]]:
        """Return the messages that were sent but not received, by destination rank."""
        by_rank = {node.rank: _describe_unreceived(node.mailbox) for node in self.nodes}
        return {rank: messages for rank, messages in by_rank.items() if messages}


def _describe_unreceived(mailbox: OrderedInbox) -> list[str]:
    unread = [(message, "not received") for message in mailbox.unread]
    in_flight = [(message, "still in flight") for message in mailbox.in_flight]
    return [f"{message.tag!r} from rank {message.src} {status}" for message, status in unread + in_flight]
