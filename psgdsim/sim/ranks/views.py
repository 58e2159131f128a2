"""The coordinator of a simulated run whose workers may leave and join. A vote takes a round trip; all else no time."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import simpy

from psgdsim.base.errors import RankFailed
from psgdsim.core.trace import VOTE
from psgdsim.core.views.protocol import Request, View, is_older
from psgdsim.core.views.quorum import Quorum
from psgdsim.core.views.rules import Evict
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.faults import Faults
from psgdsim.sim.network.transport import Transport
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.rank import Rank


class Views:
    """Connects the simulated workers to the membership, `quorum`.

    `latencies` has each worker's time to the coordinator and back [s], and `fail(rank, error)` ends the run.
    """

    def __init__(
        self,
        env: Clock,
        quorum: Quorum,
        nodes: Sequence[Rank],
        transport: Transport,
        faults: Faults,
        fail: Callable[[int, Exception], None],
        latencies: Sequence[tuple[float, float]],
    ) -> None:
        self._env, self.quorum, self._nodes, self._latencies = env, quorum, nodes, latencies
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
        up, down = self._latencies[node.rank] if request.kind == "commit" else (0.0, 0.0)
        await node.pause(up, VOTE)
        value = await self._ask(node, request)
        await node.pause(down, VOTE)
        return value

    async def _ask(self, node: Rank, request: Request) -> Any:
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

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which a new view may begin without a further fault, and the first time [s]."""
        state = self.quorum.state
        if state.is_revoked:
            return 0, 0.0
        later = {rank: step - 1 for rank, step in state.from_step.items() if step > state.committed + 1}
        times = (state.from_time.get(rank, 0.0) for rank in {*state.waiting, *state.awaited} if rank not in later)
        return min(later.values(), default=math.inf), min(times, default=math.inf)

    @property
    def has_timed_out(self) -> bool:
        """Whether a pause has lasted for `real.join_timeout`."""
        state = self.quorum.state
        return state.paused_since is not None and self._env.now >= state.paused_since + state.timeout

    def commit_until(self, step: int, time: float) -> None:
        """Record that all members vote for the rounds up to a step, the last of them at `time` [s]."""
        self.quorum.state.committed = step
        self.quorum.history.commit(step, time)

    def rewind(self, step: int) -> None:
        """Forget all members and requests, because the run goes back to the end of a step."""
        state, history = self.quorum.state, self.quorum.history
        history.rewind(step, float(self._env.now))
        from_step = {
            rank: at for rank, at in state.from_step.items() if rank in state.awaited or rank not in state.former
        }
        view = View(state.view.number, (), step)
        state = replace(state, view=view, members=set(), committed=step, votes={}, waiting={}, from_step=from_step)
        self.quorum, self._answers = Quorum(replace(state, is_revoked=True, paused_since=None)), {}
        self.quorum.history = history

    def eligible(self, ranks: set[int], now: float = math.inf) -> set[int]:
        """Return those of some workers that may take part in the next step, at a time [s]."""
        state = self.quorum.state
        due = {rank for rank in ranks if state.from_step.get(rank, 0) <= state.committed + 1}
        return {rank for rank in due if state.from_time.get(rank, 0.0) <= now}

    def are_enough(self, ranks: set[int]) -> bool:
        """Return whether these workers may train without the others."""
        state = self.quorum.state
        return len(ranks) >= state.elasticity.min_workers and (not state.elasticity.waits or state.former <= ranks)

    def admit(self, ranks: Collection[int]) -> None:
        """Make the workers that read a checkpoint the members."""
        self.quorum.state.members, self._front = set(ranks), min(ranks)
        self.quorum.state.gone = {node.rank for node in self._nodes if not (node.is_up or node.is_returning)}

    def waits_of(self, node: Rank) -> list[str]:
        """Describe what a worker waits for."""
        state = self.quorum.state
        return ["the others' votes"] * (node.rank in state.votes) + ["a new view"] * (node.rank in state.waiting)

    def _wake(self) -> None:
        if self.quorum.paused_until is not None:
            self._settle()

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
            self._env.at_written(until, self._wake)

    def _evict(self, timer: simpy.Event) -> None:
        eviction: Any = timer.value
        self._faults.evict(*eviction)
