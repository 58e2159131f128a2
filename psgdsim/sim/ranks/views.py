"""The coordinator of a simulated run whose workers may leave and join. Requests and answers take no time."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import simpy

from psgdsim.base.errors import RankFailed
from psgdsim.core.views.protocol import Request, View, is_older
from psgdsim.core.views.quorum import Quorum
from psgdsim.core.views.rules import Evict
from psgdsim.sim.ranks.coroutines import wait

if TYPE_CHECKING:
    from psgdsim.sim.ranks.node import SimNode
    from psgdsim.sim.simulation import Simulation


class Views:
    """Connects the simulated workers to a `Quorum`.

    Attributes:
        quorum: the membership.
    """

    def __init__(self, simulation: Simulation, quorum: Quorum) -> None:
        self._simulation, self._env, self.quorum = simulation, simulation.env, quorum
        self._front = 0
        self._answers: dict[tuple[int, str, int], simpy.Event] = {}
        self._alarm: float | None = None

    @property
    def front(self) -> SimNode:
        """The member that has ended the most steps, or the first of them to get there."""
        node: SimNode = self._simulation.nodes[self._front]
        return node

    async def consult(self, node: SimNode, request: Request) -> Any:
        """Pass on a worker's request, and wait for the answer."""
        answer = self._answers[node.rank, request.kind, request.view] = self._env.event()
        self.quorum.on_request(node.rank, request._replace(lost=tuple(self._simulation.transport.lost_by(node.rank))))
        self._settle()
        if request.kind == "watch":
            return await wait(answer)
        with node.log.during("wait"):
            value = await wait(answer)
        if isinstance(value, View):
            node.log.step = value.step + 1
            self._simulation.faults.begin_step(node.rank, value.step + 1)  # a new member has not begun it before
        node.mailbox.drop(partial(is_older, value.number if isinstance(value, View) else request.view))
        return value

    def lose(self, node: SimNode, at_step: int | None) -> None:
        """Report a crash; `at_step` is the step at which the worker is expected back."""
        self.quorum.lose(node.rank, node.fate, returns=node.is_returning, at_step=at_step)
        if node is self.front:
            members = (self._simulation.nodes[rank] for rank in sorted(self.quorum.state.members))
            self._front = max(members, key=lambda each: each.step, default=node).rank
        self._settle()

    def end_step(self, node: SimNode) -> None:
        """Record that a member has ended a step."""
        if node.step > self.front.step:
            self._front = node.rank

    def end(self) -> None:
        """Dismiss the workers that wait to be admitted."""
        self.quorum.end()
        self._settle()

    def waits_of(self, node: SimNode) -> list[str]:
        """Describe what a worker waits for."""
        state = self.quorum.state
        return ["the others' votes"] * (node.rank in state.votes) + ["a new view"] * (node.rank in state.waiting)

    def _settle(self) -> None:
        try:
            effects = self.quorum.settle(float(self._env.now))
        except RankFailed as error:
            self._simulation.fail(self.front.rank, error)
            return
        for effect in effects:
            if isinstance(effect, Evict):
                self._env.timeout(0, effect).callbacks.append(self._evict)  # its own program may be running now
            else:
                self._answers.pop((effect.rank, effect.request.kind, effect.request.view)).succeed(effect.value)
        if (until := self.quorum.paused_until) is not None and until != self._alarm:
            self._alarm = until
            self._env.at_written(until, self._settle)

    def _evict(self, timer: simpy.Event) -> None:
        eviction: Any = timer.value
        self._simulation.faults.evict(*eviction)
