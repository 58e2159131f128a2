"""A rank's side of `max_time` in lock step: no message is sent until a clock has reached it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from psgdsim.core.stop_rules import Schedule
from psgdsim.real.control import messages

if TYPE_CHECKING:
    from psgdsim.real.worker.node import RealNode


class Deadline:
    """Decides whether a step is the last one, with the same answer on all ranks.

    A rank passes steps freely until its clock, or that of another rank, reaches the limit. The coordinator then names
    the first step that no rank has passed. The ranks answer from their event loops, so none waits for another's step.

    Args:
        post: sends a message to the coordinator.

    Attributes:
        is_late: whether the coordinator is choosing the last step, or has chosen it.
    """

    def __init__(self, post: Callable[[messages.Message], None]) -> None:
        self._post = post
        self.is_late = False
        self._passed = self._last = 0
        self._is_named = asyncio.Event()

    def on_message(self, message: messages.TimeUp | messages.LastStep) -> None:
        """Answer the coordinator's question, or take its decision."""
        self.is_late = True
        if isinstance(message, messages.TimeUp):
            self._post(messages.Passed(self._passed))
        else:
            self._last = message.step
            self._is_named.set()

    async def is_last(self, node: RealNode, schedule: Schedule, step: int) -> bool:
        """Return whether the run ends with a step; the call may be cancelled and repeated."""
        if step >= schedule.last_step or step <= self._passed:
            return step >= schedule.last_step
        if not (self.is_late or schedule.is_end(step, node.now, None)):
            self._passed = step
            return False
        if not self._is_named.is_set():
            self._post(messages.TimeUp())
            with node.meeting():
                await self._is_named.wait()
        return step >= self._last
