"""A worker's side of the protocol: join successive views, and run the strategy's program in each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, cast

from psgdsim.base.errors import PeerLost, StrategyError
from psgdsim.base.types import Params
from psgdsim.core.node import Job, Node, snapshot
from psgdsim.core.task import Task
from psgdsim.core.views.protocol import CHANGING, FAILED, MembershipRequest, View, tag_with_view
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.common.elastic.state import (
    NUM_STATE_PARTS,
    apply_carry_over,
    fill_resets,
    pack_state,
    padding_nbytes,
    unpack_state,
)
from psgdsim.strategies.common.elastic.view import ViewNode, ViewTask
from psgdsim.strategies.common.master_copies import master_copy_nbytes

STATE_TAG: Final = "state"
"""The tag of the messages that transfer the state to a new member."""


class ElasticOptions(NamedTuple):
    """The arguments of `elastic` that the workers need."""

    strategy: Strategy
    is_local: Callable[[Task, int], bool]
    shared: Callable[[Any], Any]
    keeps_feedback: bool = False
    private: Callable[[Any, Any], Any] | None = None


class ViewEnded(Exception):
    """The signal to leave the strategy's program, which continues in the next view."""


class ElasticWorker:
    """A worker's program that runs the strategy's program once per view.

    Only steps that end with a vote are ever interrupted. All members therefore give up the same step, and no member
    leaves a view while others wait for it at a barrier.

    Attributes:
        step: the last step whose state the worker has.
        state: that state; None before the first step.
    """

    def __init__(self, node: Node, task: Task, options: ElasticOptions) -> None:
        self._node = node
        self._task = task
        self._options = options
        self.step, self._is_last_step = 0, False
        self.state: Any = None
        self._private_state: Any = None  # the state whose error feedback outlasts a change of members
        self._previous_members: tuple[int, ...] = ()  # the members at the time of that state
        self._received_nbytes = 0  # the master copies in the last received state
        self._view = View(0, ())
        self._is_revoked = self._is_interruptible = False
        self._step_started_at: float | None = None  # when the current step began, if it needs a vote [s]

    async def run(self) -> None:
        """Train in one view after the other, until the run ends."""
        node = self._node
        self._resume(await node.restore(None))
        while True:
            wasted = None if self._step_started_at is None else node.now - self._step_started_at
            self._step_started_at = None
            answer = await node.consult(MembershipRequest("regroup", self._view.number, self.step, wasted))
            if answer is None or await self._train_in_view(View.of(answer)):
                return

    def _resume(self, saved: Any) -> None:
        """Load a checkpoint's state, if any; a separate method, so that no local keeps the state in memory."""
        if saved is None:
            return
        members, self.state = saved
        self.step = self._task.first_step - 1
        self._view = View(0, tuple(members))
        self._private_state = self.state if self._node.rank in members else None
        self._previous_members = self._view.members

    async def _train_in_view(self, view: View) -> bool:
        """Train in a view, and return whether the run has ended."""
        if self.state is not None and (view.copies or view.members != self._view.members):
            self.state = self._options.shared(self.state)
            if self._has_lost_residuals(view):
                self._private_state = None
        self._view = view
        self._is_revoked = False
        self._is_interruptible = False
        self._view_node = ViewNode(self._node, view, self)
        job = self._node.spawn(self._run_program())
        watcher = self._node.spawn(self._watch_revocation(job))
        has_ended = await job.wait()
        watcher.cancel()
        self._view_node.close()
        return bool(has_ended)

    def _has_lost_residuals(self, view: View) -> bool:
        """Return whether a lost member held one of the residuals that are only meaningful as a sum.

        In a codec's `Reduction`, each residual holds all differences so far between its worker's updates and the mean.
        The residuals cancel out over all members. With one residual missing, the rest would hit the model in a single
        step.
        """
        strategy, codec = self._options.strategy, self._task.codec
        if self._private_state is None or codec.is_summable or not strategy.updates.is_summed:
            return False
        lost = set(self._previous_members) - set(view.members).difference(receiver for _, receiver in view.copies)
        return bool(lost) and strategy.choose(len(self._previous_members), codec).get("algorithm") != "broadcast"

    async def _watch_revocation(self, job: Job) -> None:
        """When the view is revoked, interrupt the program, which may be waiting for a member that gave up."""
        await self._node.consult(MembershipRequest("watch", self._view.number))
        self._is_revoked = True
        if self._is_interruptible:
            job.cancel()

    async def _run_program(self) -> bool:
        view, inner = self._view, self._view_node
        try:
            if view.copies:
                self._allow_interruption()
                await self._node.gather(
                    *(self.transfer_state(*pair) for pair in view.copies if self._node.rank in pair)
                )
                if await self._commit(view.step):
                    return False
            await self._begin_step()
            task = cast(Task, ViewTask(self._task, view, self._node.world_size))
            await self._options.strategy.program(inner.rank, inner.world_size)(inner, task)
        except (PeerLost, ViewEnded):
            return False
        return True

    async def transfer_state(self, donor: int, receiver: int) -> None:
        """Send or receive the state. A receiver claims the step only after receiving the whole state."""
        node, tag = self._node, tag_with_view(self._view.number, STATE_TAG)
        if node.rank == donor:
            parts = pack_state(self.state, self._master_copy_nbytes())
            await node.gather(*(node.send(receiver, part, tag=tag) for part in parts))
        else:
            parts = [(await node.recv(donor, tag=tag)).payload for _ in range(NUM_STATE_PARTS)]
            self.step = self._view.step
            self.state = unpack_state(parts)
            self._private_state = None
            self._received_nbytes = padding_nbytes(parts)

    def _master_copy_nbytes(self) -> int:
        """Return the size of the master copies that belong to a state without values [byte]."""
        if self._task.model.facts.has_values:
            return 0
        # A received state has plain tuples until the next step, so it does not show its optimizers.
        return master_copy_nbytes(self.state) or self._received_nbytes

    def _allow_interruption(self) -> None:
        if self._is_revoked or self._view_node.has_failed:
            raise ViewEnded
        self._is_interruptible = True

    async def _begin_step(self) -> None:
        step = self.step + 1
        self._is_last_step = step >= self._task.schedule.last_step
        if self._is_last_step or not self._options.is_local(self._task, step):
            self._expect_vote()

    def _expect_vote(self) -> None:
        self._allow_interruption()
        self._step_started_at = self._node.now

    async def is_last(self, step: int) -> bool:
        """Return whether the current step is the run's last; even a local step then needs a vote."""
        if self._is_last_step:
            return True
        is_last = await self._node.is_last(step)
        if is_last and not self._is_interruptible:
            self._expect_vote()
        return is_last

    async def _commit(self, step: int) -> bool:
        """Vote for a step, and return whether a new view follows."""
        self._is_interruptible = False
        verdict = FAILED
        if not self._view_node.has_failed:
            verdict = await self._node.consult(MembershipRequest("commit", self._view.number, step))
        if verdict == FAILED:
            raise ViewEnded
        self._step_started_at = None
        return verdict == CHANGING

    def restore(self, state: Any) -> Any:
        """Return the state from which the program continues, given the initial state."""
        if self.state is None:
            return state
        if self._options.keeps_feedback:
            state = apply_carry_over(state, fill_resets(self._private_state, state), self.step)
        if self._options.private is not None and self._private_state is not None:
            state = self._options.private(state, fill_resets(self._private_state, state))
        return fill_resets(self.state, state)

    async def checkpoint(self, step: int, models: Sequence[Params], state: Any) -> bool:
        """End a step, and return whether the run continues."""
        if state is None:
            raise StrategyError("the strategy cannot survive a loss: its program hands no state to node.checkpoint")
        is_changing = self._is_interruptible and await self._commit(step)
        self.step = step
        self.state = snapshot(state)
        members = self._view.members
        self._private_state, self._previous_members = self.state, members
        self._node.record(members=len(members))
        if not await self._node.checkpoint(step, models, (members, self.state)):
            self._allow_interruption()  # the program may still wait for messages in flight
            return False
        self.step = self._task.step_after(step) - 1
        if is_changing:
            raise ViewEnded
        await self._begin_step()
        return True
