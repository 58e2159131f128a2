"""A simulation that can be cancelled and that reports leftover coroutines and messages."""

from __future__ import annotations

import math
from typing import Final

from psgdsim.base.errors import StrategyError
from psgdsim.core.node import Message
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.coroutines import OrderedMailbox
from psgdsim.sim.ranks.node import SimNode
from psgdsim.sim.simulation import Simulation

TIME_LIMIT: Final = 1e7
"""A run that lasts this long [s of virtual time] is assumed never to end."""


class CancelledRunError(StrategyError):
    """A run was cancelled on purpose."""


def end_if_endless(simulation: Simulation, limit: float) -> None:
    """Fail a run that is in a deadlock at a time [s], or still runs at twice that time."""
    simulation.env.at(limit, simulation.look)  # finds a deadlock, which the next event would hide
    simulation.env.at(2 * limit, lambda: simulation.fail(0, StrategyError("the run never ends")))


class WatchedSimulation(Simulation):
    """A simulation that reports leftover coroutines and messages; it cancels all programs at `cancel_at` [s]."""

    def __init__(self, experiment: Experiment, cancel_at: float = math.inf) -> None:
        super().__init__(experiment)
        self._watched = [_WatchedNode(self, rank) for rank in range(experiment.num_ranks)]
        self.nodes[:] = self._watched
        self.link_stats.series.edge = math.inf  # the links' time series is unused and costs a third of a run
        end_if_endless(self, TIME_LIMIT)
        self.was_cancelled = False
        if cancel_at < math.inf:
            self.env.timeout(cancel_at).callbacks.append(lambda _: self._cancel())

    def _cancel(self) -> None:
        """End the run as an error does."""
        self.was_cancelled = True
        self.fail(0, CancelledRunError("cancelled on purpose"))

    def unfinished(self) -> list[str]:
        """Describe the coroutines that should have ended with the run but did not."""
        found = [f"rank {node.rank}: {node.num_left} coroutines still run" for node in self._watched if node.num_left]
        return found + [str(each.error) for each in self._programs if each.is_cancelled and each.error is not None]

    def unreceived(self) -> dict[int, list[str]]:
        """Return, for each rank, the messages that were sent to it but not received."""
        return {node.rank: node.unreceived() for node in self._watched if node.unreceived()}


class _WatchedNode(SimNode):
    """A rank that reports its leftover coroutines and messages."""

    def __init__(self, simulation: Simulation, rank: int) -> None:
        super().__init__(simulation, rank)
        self.mailbox = self._watched_mailbox = _WatchedMailbox()

    @property
    def num_left(self) -> int:
        """The number of coroutines still running."""
        return len(self._jobs) + len(self.mailbox.waiters)

    def unreceived(self) -> list[str]:
        """Describe the messages that arrived but were not received, and those still in flight."""
        come = [(message, "not received") for message in self.mailbox.unread]
        due = [(message, "still in flight") for message in self._watched_mailbox.due]
        return [f"{message.tag!r} from rank {message.src} {fate}" for message, fate in come + due]


class _WatchedMailbox(OrderedMailbox):
    """A mailbox that exposes the messages in flight."""

    @property
    def due(self) -> list[Message]:
        """The messages sent but not yet delivered."""
        return [due.message for due in self._dues.values()]
