"""The coordinator of a simulated run whose workers may leave and join. Requests and answers take no time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import simpy

from psgdsim.base.errors import RankFailed
from psgdsim.core.views.protocol import Request, View, is_older
from psgdsim.core.views.quorum import Quorum
from psgdsim.core.views.rules import Evict
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.faults import Faults
from psgdsim.sim.network.transport import Transport
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.rank import Rank


class Views:
    """Connects the simulated workers to the membership, `quorum`; `fail(rank, error)` ends the run."""

    def __init__(
        self,
        env: Clock,
        quorum: Quorum,
        nodes: Sequence[Rank],
        transport: Transport,
        faults: Faults,
        fail: Callable[[int, Exception], None],
    ) -> None:
        self._env, self.quorum, self._nodes = env, quorum, nodes
        self._transport, self._faults, self._fail = transport, faults, fail
        self._front = 0
        self._answers: dict[tuple[int, str, int], simpy.Event] = {}
        self._alarm: float | None = None

    @property
    def front(self) -> Rank:
        """The member that has ended the most steps, or the first of them to get there."""
        return self._nodes[self._front]

    async def consult(self, node: Rank, request: Request) -> Any:
        """Pass on a worker's request, and wait for the answer."""
        answer = self._answers[node.rank, request.kind, request.view] = self._env.event()
        self.quorum.on_request(node.rank, request._replace(lost=tuple(self._transport.lost_by(node.rank))))
        self._settle()
        if request.kind == "watch":
            return await wait(answer)
        with node.log.during("wait"):
            value = await wait(answer)
        if isinstance(value, View):
            node.log.step = value.step + 1
            self._faults.begin_step(node.rank, value.step + 1)  # a new member has not begun it before
        node.mailbox.drop(partial(is_older, value.number if isinstance(value, View) else request.view))
        return value

    def lose(self, node: Rank, at_step: int | None) -> None:
        """Report a crash; `at_step` is the step at which the worker is expected back."""
        self.quorum.lose(node.rank, node.fate, returns=node.is_returning, at_step=at_step)
        if node is self.front:
            members = (self._nodes[rank] for rank in sorted(self.quorum.state.members))
            self._front = max(members, key=lambda each: each.step, default=node).rank
        self._settle()

    def end_step(self, node: Rank) -> None:
        """Record that a member has ended a step."""
        if node.step > self.front.step:
            self._front = node.rank

    def end(self) -> None:
        """Dismiss the workers that wait to be admitted."""
        self.quorum.end()
        self._settle()

    def waits_of(self, node: Rank) -> list[str]:
        """Describe what a worker waits for."""
        state = self.quorum.state
        return ["the others' votes"] * (node.rank in state.votes) + ["a new view"] * (node.rank in state.waiting)

    def _settle(self) -> None:
        try:
            effects = self.quorum.settle(float(self._env.now))
        except RankFailed as error:
            self._fail(self.front.rank, error)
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
        self._faults.evict(*eviction)
