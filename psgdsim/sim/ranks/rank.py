"""The state that a single rank has in common with all vectorized workers."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from psgdsim.base.io.row_file import Row
from psgdsim.base.types import Params
from psgdsim.core.node import Node
from psgdsim.core.trace import RankReport, plain_rows
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.values import DigestCache, contents_if_ready


class BaseSimNode(Node):
    """A node in virtual time, which stands for one rank or for all vectorized workers.

    Attributes:
        ranks: the ranks that the node stands for.
        log: the log of the node's ranks.
        models: the first rank's models at the last checkpoint.
        step: the last step that ended.
        incarnation: the number of processes that the node has had.
        is_up: whether the node's process is alive.
        is_returning: whether the node is down, but will be up again.
        fate: why the node is down.
    """

    def __init__(self, experiment: Experiment, ranks: range, clock: Callable[[], Any]) -> None:
        self.ranks = ranks
        self.world_size = experiment.world_size
        self.num_servers = experiment.strategy.num_servers
        self.log = experiment.start_log(ranks[0], clock)
        self.models: Sequence[Params] = ()
        self.step = 0
        self.incarnation = 1
        self.is_up = True
        self.is_returning = False
        self.fate = ""

    @property
    def earliest(self) -> float:
        """The earliest time among the node's ranks [s]."""
        return self.now

    @property
    def first_time(self) -> float:
        """The time of the node's first rank [s]."""
        return self.now

    @property
    def is_restarted(self) -> bool:
        """Whether the node's program has crashed and restarted."""
        return self.incarnation > 1

    @property
    @abstractmethod
    def is_idle(self) -> bool:
        """Whether the node is blocked until a message arrives or the other ranks reach a barrier."""

    def models_of_each(self) -> list[Sequence[Params]]:
        """Return each rank's models at the last checkpoint."""
        return [self.models]

    def rows_of_each(self, rows: Sequence[Row]) -> Iterable[list[Row]]:
        """Convert older log rows, whose values are computed, to plain rows for each rank that keeps rows."""
        return [plain_rows(rows, contents_if_ready)]

    async def catch_up(self) -> None:
        """Wait until the clock reaches the latest time of any rank; a single rank is never ahead of the clock."""

    def set_time(self, time: float) -> None:
        """Set the time of all the node's ranks; a single rank always follows the clock."""

    def end_jobs(self) -> None:
        """Cancel the jobs that the program has spawned, so that none outlives the program."""

    @abstractmethod
    def reports(self, read: Callable[[Any], Any], digests: DigestCache | None) -> list[RankReport]:
        """Return one report for each rank of the node.

        Args:
            read: turns values into numbers.
            digests: the cache of model digests; None if nothing more can be computed.
        """
