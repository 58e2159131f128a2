"""The members of a simulated run: the interface, and the members of a run without a coordinator."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Collection, Sequence
from typing import Any, ClassVar

from psgdsim.core.node import Node
from psgdsim.core.views.history import ViewHistory
from psgdsim.core.views.protocol import MembershipRequest, View
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.process import RankProcess


class SimMembership(ABC):
    """The ranks that take part in a run. The default methods suit members that never change."""

    is_elastic: ClassVar[bool] = False

    @property
    @abstractmethod
    def workers(self) -> Collection[int]:
        """The workers that train together."""

    @property
    @abstractmethod
    def counting_ranks(self) -> Collection[int]:
        """The ranks that end steps with `Node.checkpoint`, and write the checkpoints."""

    @property
    @abstractmethod
    def num_expected(self) -> int:
        """The number of counting ranks that a barrier waits for."""

    @property
    @abstractmethod
    def leader(self) -> RankProcess:
        """The node whose models are the run's result."""

    @property
    @abstractmethod
    def reporter(self) -> RankProcess:
        """The node whose steps are reported as the run's progress."""

    @property
    def leading_server(self) -> RankProcess | None:
        """The server in lock step that has taken the lead, if any; see `Experiment.may_server_lead`."""
        return None

    @property
    def view(self) -> View | None:
        """The latest view; None without a coordinator."""
        return None

    @property
    def history(self) -> ViewHistory | None:
        """The views so far; None without a coordinator."""
        return None

    @property
    def is_paused(self) -> bool:
        """Whether training is paused for lack of workers, until a deadline."""
        return False

    @property
    def has_timed_out(self) -> bool:
        """Whether a pause has lasted for `real.join_timeout`."""
        return False

    @property
    def is_over(self) -> bool:
        """Whether a coordinator has ended the run."""
        return False

    async def consult(self, node: RankProcess, request: MembershipRequest) -> Any:
        """Return the coordinator's answer to a worker's request."""
        return await Node.consult(node, request)

    def describe_waits(self, _node: RankProcess, /) -> list[str]:
        """Describe a worker's pending requests to the coordinator."""
        return []

    @abstractmethod
    def record_crash(self, node: RankProcess, at_step: int | None) -> None:
        """Record a crash; `at_step` is the step at which the rank is expected back."""

    def end_step(self, node: RankProcess) -> None:  # noqa: B027 - only a coordinator follows the steps
        """Record that a member has ended a step."""

    def dismiss_waiting(self) -> None:  # noqa: B027
        """Dismiss the workers that wait to be admitted."""

    # --- skipped steps ----------------------------------------------------------------------------------------

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which the members may change without a further fault, and the first time [s]."""
        return math.inf, math.inf

    def commit_until(self, step: int, time: float) -> None:  # noqa: B027
        """Record that all members vote for the rounds up to a step, with the last vote at `time` [s]."""

    # --- restarts ---------------------------------------------------------------------------------------------

    def rewind(self, step: int) -> None:  # noqa: B027
        """Forget all members and requests, because the run goes back to the end of a step."""

    @property
    def join_times(self) -> Collection[float]:
        """The times from which late workers may take part [s]."""
        return ()

    def eligible(self, ranks: set[int], _now: float = math.inf, /) -> set[int]:
        """Return the subset of `ranks` that may take part in the next step at a given time [s]."""
        return ranks

    @abstractmethod
    def are_enough(self, ranks: set[int], num_left: int, /) -> bool:
        """Return whether `ranks` may restart without the others; `num_left` ranks were up when training stopped."""

    @abstractmethod
    def admit(self, ranks: Collection[int]) -> None:
        """Make the ranks that read a checkpoint the members."""


class FixedMembership(SimMembership):
    """All ranks of a run. The programs may tolerate a lost rank, but no coordinator changes the world size."""

    def __init__(self, experiment: Experiment, nodes: Sequence[RankProcess]) -> None:
        self._experiment = experiment
        self._nodes = nodes
        self._counting = experiment.counting_ranks
        self._may_server_lead = experiment.may_server_lead
        self._lost_ranks: set[int] = set()  # the counting ranks that will not come back

    @property
    def workers(self) -> range:
        """All workers."""
        return range(self._experiment.world_size)

    @property
    def counting_ranks(self) -> range:
        """The strategy's counting ranks."""
        return self._counting

    @property
    def num_expected(self) -> int:
        """The number of counting ranks that are up or will come back."""
        return len(self._counting) - len(self._lost_ranks)

    @property
    def leading_server(self) -> RankProcess | None:
        """The server, if it may lead and has ended a step without some workers."""
        server = self._nodes[-1]
        return server if self._may_server_lead and server.log.has_skipped_workers and server.is_up else None

    @property
    def leader(self) -> RankProcess:
        """A leading server; otherwise the first counting rank that is up, or the first counting rank if none is."""
        if (server := self.leading_server) is not None:
            return server
        for rank in self._counting:
            if self._nodes[rank].is_up:
                return self._nodes[rank]
        return self.reporter

    @property
    def reporter(self) -> RankProcess:
        """A leading server, or else the node of the first counting rank."""
        return self.leading_server or self._nodes[self._counting[0]]

    def record_crash(self, node: RankProcess, at_step: int | None) -> None:  # noqa: ARG002 - only a coordinator waits for a step
        """Stop expecting a counting rank that will not come back."""
        if node.rank in self._counting and not node.is_returning:
            self._lost_ranks.add(node.rank)

    def are_enough(self, ranks: set[int], num_left: int) -> bool:
        """Return whether all ranks are up or, if the strategy survives losses, more than when training stopped."""
        num_ranks = self._experiment.num_ranks
        if len(ranks) == num_ranks:
            return True
        if not self._experiment.strategy.recovery.survives_loss:
            return False
        servers = range(self._experiment.world_size, num_ranks)
        return ranks.issuperset(servers) and len(ranks) > max(num_left, len(servers))

    def admit(self, ranks: Collection[int]) -> None:
        """Continue with `ranks`, and with the ranks that will still come back."""
        for node in self._nodes:
            if not node.is_up:
                self.record_crash(node, None)
        if not self._experiment.is_server_driven:
            # They begin with the same step, so the barrier may compare their steps again.
            for rank in ranks:
                self._nodes[rank].incarnation = 1
