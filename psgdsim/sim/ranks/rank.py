"""The state of a simulated node that the barrier, the coordinator and the shortcuts use."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from psgdsim.core.node import Node
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.coroutines import OrderedMailbox


class Rank(Node):
    """One rank in virtual time, or all vectorized workers.

    Attributes:
        ranks: the ranks that it stands for.
        log: what they did.
        mailbox: the messages that a single rank has received.
        models: the first rank's models at the last checkpoint.
        step: the last step that ended.
        is_up: whether its process lives.
        is_returning: whether it is down, but will be up again.
        fate: why it is down.
    """

    def __init__(self, experiment: Experiment, ranks: range, clock: Callable[[], Any]) -> None:
        self.ranks, self.world_size, self.num_servers = ranks, experiment.world_size, experiment.strategy.num_servers
        self.log, self.mailbox = experiment.start_log(ranks[0], clock), OrderedMailbox()
        self.models: Sequence[Any] = ()
        self.step, self._incarnation = 0, 1
        self.is_up, self.is_returning, self.fate = True, False, ""

    @property
    def earliest(self) -> float:
        """The earliest time of any of its ranks [s]."""
        return self.now

    @property
    def first_time(self) -> float:
        """The time of its first rank [s]."""
        return self.now

    @property
    def is_restarted(self) -> bool:
        """Whether its program has crashed and begun anew."""
        return self._incarnation > 1

    async def pause(self, seconds: float, name: str) -> None:
        """Let time pass, under a name on the timeline."""
        if seconds:
            start = self.now
            await self.sleep(seconds)
            self.log.add_event("pause", name, start)

    def ready_by(self, step: int, seconds: float) -> float:  # noqa: ARG002 - vectorized ranks have no faults
        """Return a time [s] by which it has surely computed a step, given how long another rank took for one [s]."""
        return self.now

    @property
    def step_seconds(self) -> float:
        """The longest time that its computations in one step have taken at full speed [s]."""
        return 0.0

    async def catch_up(self) -> None:
        """Wait until the clock reaches the latest time of any rank; a single rank is never ahead of the clock."""

    def set_time(self, time: float) -> None:
        """Set the time of all ranks; that of a single rank is the clock's."""
