"""A rank's part of a checkpoint: it sends its state to the coordinator, and resumes from a saved one."""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Any

from psgdsim.base import trees
from psgdsim.base.errors import ProtocolError, StrategyError
from psgdsim.base.io.treedef import filled, outline
from psgdsim.base.types import Personal
from psgdsim.core import run_checkpoints
from psgdsim.core.trace import RankLog
from psgdsim.real.control import messages
from psgdsim.real.control.channel import Channel
from psgdsim.real.last_steps import LastSteps
from psgdsim.real.worker.barriers import Rows
from psgdsim.scenario.experiment import Experiment


class CheckpointSender:
    """Send one rank's state to the coordinator for checkpoints, and restore it when a run resumes.

    Attributes:
        asked: the steps after which the coordinator has requested this rank's state.
        personal: the saved local parameters: a worker's own, or a server's copies of all.
    """

    def __init__(self, experiment: Experiment, channel: Channel) -> None:
        self._schedule, self._channel = experiment.task.schedule, channel
        self._counting_ranks = experiment.counting_ranks
        self._num_needed = len(self._counting_ranks) if experiment.strategy.recovery.elasticity is None else None
        self._last_steps: LastSteps | None = None
        self.asked: set[int] = set()
        self.personal: Personal = {}
        self._saved: dict[str, Any] | None = None
        self._sending: asyncio.Task[None] | None = None

    async def receive(self, inbox: asyncio.Queue[messages.Message], log: RankLog) -> messages.Start:
        """Receive this rank's saved state, if any, and return the message that starts training."""
        data = bytearray()
        message = await inbox.get()
        while isinstance(message, messages.Part):
            data += message.data
            message = await inbox.get()
        if not isinstance(message, messages.Start):
            raise ProtocolError(f"expected Start of the coordinator; got {type(message).__name__}")
        if data:
            saved = run_checkpoints.loads("what was saved", bytes(data))
            self.personal = run_checkpoints.restored(saved.get("personal", {}), None)
            if "state" in saved:
                self._saved = saved
                log.restore(saved["log"])
        return message

    def restored(self, state: Any) -> Any:
        """Return the saved state when resuming, and otherwise the given initial state."""
        return state if self._saved is None else run_checkpoints.restored(self._saved["state"], state)

    def guarded(self, welcome: messages.Welcome, log: RankLog) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context that saves this rank's last steps on an interruption, if it can access the run folder."""
        is_wanted = self._schedule.is_saved and log.rank in self._counting_ranks
        if not is_wanted or welcome.folder is None or not os.access(welcome.folder, os.R_OK | os.W_OK):
            return contextlib.nullcontext()
        self._last_steps = LastSteps(Path(os.fsdecode(welcome.folder)), welcome.run_id, self._num_needed, log)
        return self._last_steps.guarded()

    def note_evaluation(self, step: int, time: float, rows: Rows) -> None:
        """Keep an evaluation's results in case the coordinator cannot save them."""
        if self._last_steps is not None:
            self._last_steps.evals += [{"time": time, "step": step, "model": i, **row} for i, row in enumerate(rows)]

    async def keep(self, log: RankLog, step: int, state: Any, personal: Personal, *, is_end: bool) -> None:
        """Send this rank's state in the background if the step is to be checkpointed."""
        if not self._schedule.is_saved:
            return
        if state is None:
            raise StrategyError(
                "the strategy cannot be saved: its program hands no state to node.checkpoint; use `checkpoint: null`"
            )
        if self._last_steps is not None and not is_end:
            self._last_steps.hold(step, state, personal)
        if is_end or step in self.asked or self._schedule.is_checkpoint(step):
            await self.finish()
            plain, leaves = outline(state)  # the program may change its containers
            rank = {"step": step, "state": filled(plain, leaves), "log": log.snapshot(trees.numbers)}
            self._sending = asyncio.create_task(self._send(rank | ({"personal": personal} if personal else {})))

    async def _send(self, rank: dict[str, Any]) -> None:
        for part in messages.parts("rank", await asyncio.to_thread(run_checkpoints.dumps, rank)):
            await self._channel.send(part)

    async def finish(self) -> None:
        """Wait until all is sent."""
        if self._sending is not None:
            await self._sending
