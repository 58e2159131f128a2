"""A rank's side of `max_time` in lock step: no message is sent until a clock has reached the limit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Protocol

from psgdsim.core.stop_rules import Schedule
from psgdsim.real.control import messages


class WaitingNode(Protocol):
    """A node that has a clock, and can wait for the coordinator; see `RealNode`."""

    @property
    def now(self) -> float:
        """The time since the start of training [s]."""

    def at_barrier(self) -> AbstractContextManager[None]:
        """Mark the rank as waiting at a barrier for the duration of a block."""


class RankDeadline:
    """Decides whether a step is the last one, with the same answer on all ranks.

    A rank passes steps freely until any rank's clock reaches the limit. The coordinator then names
    the first step that no rank has passed. The ranks answer from their event loops, so none waits for another's step.

    Args:
        post: sends a message to the coordinator.

    Attributes:
        is_late: whether the coordinator is choosing or has chosen the last step.
    """

    def __init__(self, post: Callable[[messages.ControlMessage], None]) -> None:
        self._post = post
        self.is_late = False
        self._passed_step = 0  # the highest step that this rank has found not to be the last
        self._last_step = 0  # the last step, once the coordinator has named it
        self._is_decided = asyncio.Event()

    def on_message(self, message: messages.TimeUp | messages.LastStep) -> None:
        """Answer the coordinator's question, or accept the chosen last step."""
        self.is_late = True
        if isinstance(message, messages.TimeUp):
            self._post(messages.StepPassed(self._passed_step))
        else:
            self._last_step = message.step
            self._is_decided.set()

    async def is_last(self, node: WaitingNode, schedule: Schedule, step: int) -> bool:
        """Return whether the run ends with a step; the call may be cancelled and repeated."""
        if step >= schedule.last_step:
            return True
        if step <= self._passed_step:  # a repeated step gets the same answer
            return False
        if not (self.is_late or schedule.is_end(step, node.now, None)):
            self._passed_step = step
            return False
        if not self._is_decided.is_set():
            self._post(messages.TimeUp())
            with node.at_barrier():
                await self._is_decided.wait()
        return step >= self._last_step
