"""A rank's side of checkpointing: send the state to the coordinator, and resume from a saved state."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CheckpointError, ProtocolError, StrategyError
from psgdsim.base.state.serialiser import from_outline, to_outline
from psgdsim.base.types import PersonalParams, PyTree
from psgdsim.core import run_checkpoints
from psgdsim.core.trace import RankLog
from psgdsim.real import fingerprint
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.parcels import ParcelReceiver, ParcelSender
from psgdsim.real.last_steps import LARGE_NBYTES, MAX_STEPS, RecentStates, saving_on_exit, total_nbytes
from psgdsim.real.row_index import save_tail
from psgdsim.real.worker.rows import send_rows
from psgdsim.real.worker.snapshots import EvalRows, SnapshotQueue
from psgdsim.runs.migrate.states import program_state
from psgdsim.scenario.experiment import Experiment


class CheckpointSender:
    """Sends one rank's state to the coordinator for checkpoints, and restores the state when a run resumes.

    Attributes:
        requested_steps: the steps after which the coordinator has requested this rank's state.
        personal: the saved local parameters of this worker, or a server's copies for all workers.
    """

    def __init__(
        self, experiment: Experiment, channel: ControlChannel, parcels: ParcelSender, snapshots: SnapshotQueue | None
    ) -> None:
        self._snapshots = snapshots
        self._schedule = experiment.task.schedule
        self._origins = experiment.task.model.setup.origins
        self._channel = channel
        self._parcels = parcels
        self._counting_ranks = experiment.counting_ranks
        self._is_elastic = experiment.strategy.recovery.elasticity is not None
        self._is_protected = experiment.is_protected
        self._last_steps: RecentStates | None = None
        self.requested_steps: set[int] = set()
        self.personal: PersonalParams = {}
        self._saved: dict[str, Any] | None = None
        self._is_large = False  # of the last state that was sent
        self._sending: Awaitable[None] | None = None

    async def receive_state(
        self, inbox: asyncio.Queue[messages.ControlMessage], log: RankLog, max_nbytes: int
    ) -> messages.StartTraining:
        """Receive this rank's saved state, if any, and return the message that starts training."""
        receiver = ParcelReceiver(self._channel, max_nbytes, lambda _kind, tree: self._load_parcel(tree, log))
        message = await inbox.get()
        while isinstance(message, messages.DataPart):
            receiver.add_part(message)
            message = await inbox.get()
        if not isinstance(message, messages.StartTraining):
            raise ProtocolError(f"expected StartTraining of the coordinator; got {type(message).__name__}")
        return message

    def _load_parcel(self, parcel: Any, log: RankLog) -> None:
        saved = run_checkpoints.load_arrays(parcel)
        self.personal = run_checkpoints.to_program_state(saved.get("personal", {}), None)
        if "state" in saved:
            self._saved = saved
        if "log" in saved:
            log.restore(saved["log"])
        self._channel.post(messages.StateRestored())

    def restored_state(self, state: PyTree) -> PyTree:
        """Return the saved state when resuming, and otherwise the given initial state."""
        if self._saved is None:
            return state
        return run_checkpoints.to_program_state(program_state(self._saved, state, self._origins), state)

    def saving_on_exit(
        self, welcome: messages.Welcome, log: RankLog, on_notice: Callable[[], None]
    ) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context that saves this rank's last steps on interruption, if the run folder is accessible.

        A rank that is in no checkpoint saves only its rows. In an elastic run, the first SIGTERM is no interruption,
        and calls `on_notice`.
        """
        folder = _writable_folder(welcome.folder) if self._schedule.is_saved else None
        is_saved = self._schedule.is_saved and log.rank in self._counting_ranks
        if self._is_elastic:
            folder = folder if is_saved else None
            self._last_steps = RecentStates(folder, welcome.run_id, None, log, is_only_last=not is_saved)
            return saving_on_exit(folder, self._last_steps.save, on_notice)
        if is_saved:
            self._last_steps = RecentStates(folder, welcome.run_id, len(self._counting_ranks), log, is_only_last=False)
            return saving_on_exit(folder, self._last_steps.save)
        return saving_on_exit(folder, None if folder is None else partial(save_tail, folder, log))

    def cancel_save_on_exit(self) -> None:
        """Save nothing on exit, because the other workers have the model."""
        if self._last_steps is not None:
            self._last_steps.folder = None  # the context of `saving_on_exit` may still hold the object
            self._last_steps = None

    async def send_last_steps(self, *, is_deserted: bool) -> None:
        """Send the last steps to the coordinator if this rank cannot save, or the machine is about to go away."""
        last_steps = self._last_steps
        if last_steps is None:
            return
        cannot_save = self._schedule.is_saved and last_steps.folder is None
        if not (is_deserted or cannot_save):
            return
        num_steps = 1 if is_deserted else MAX_STEPS
        with contextlib.suppress(CheckpointError):  # must not hide why the run ends
            if content := await asyncio.to_thread(last_steps.file_content, num_steps):
                await self._parcels.offer("last", content)

    def record_evaluation(self, step: int, time: float, rows: EvalRows) -> None:
        """Keep an evaluation's results in case the coordinator cannot save them."""
        if self._last_steps is not None:
            time = 0.0 if self._is_protected else time
            self._last_steps.evals += [{"time": time, "step": step, "model": i, **row} for i, row in enumerate(rows)]

    def on_message(self, message: messages.SaveRequest | messages.EvaluationsStored) -> None:
        """Note a step to save, or forget the evaluations that are on disk."""
        if isinstance(message, messages.SaveRequest):
            self.requested_steps.add(message.step)
        elif self._last_steps is not None:
            self._last_steps.evals = [row for row in self._last_steps.evals if row["step"] > message.step]

    async def after_step(
        self, log: RankLog, step: int, state: PyTree, personal: PersonalParams, *, is_end: bool
    ) -> None:
        """Send this rank's state in the background if the step is to be checkpointed."""
        self._saved = None  # the program has moved on, and its memory is needed
        if self._last_steps is not None and state is not None and not is_end:
            unevaluated = math.inf if self._snapshots is None else self._snapshots.first_unevaluated_step
            self._last_steps.hold(step, state, personal, first_unevaluated_step=unevaluated)
        if not self._schedule.is_saved:
            return
        if state is None:
            raise StrategyError(
                "the strategy cannot be saved: its program hands no state to node.checkpoint; use `checkpoint: null`"
            )
        if self._is_large:  # or the next step would have a third state in memory
            await self.finish()
        if is_end or step in self.requested_steps or self._schedule.is_saved_step(step):
            await self.finish()  # or the states of many steps would pile up
            self.requested_steps.discard(step)
            send_rows(log, self._channel.post)
            structure, leaves = to_outline(state)  # the program may change its containers
            saved_log = log.as_saved().snapshot(trees.to_host)
            snapshot = {"step": step, "state": from_outline(structure, leaves), "log": saved_log}
            self._is_large = fingerprint.is_on_host() and total_nbytes(leaves) > LARGE_NBYTES
            if personal:
                snapshot["personal"] = personal
            self._sending = self._offer_after_evaluations(snapshot)

    def _offer_after_evaluations(self, saved: dict[str, Any]) -> Awaitable[None]:
        """Offer a state in the background; its checkpoint must have the evaluations that are still running."""
        evaluation = None if self._snapshots is None else self._snapshots.latest_evaluation
        return self._parcels.offer("rank", saved, after=evaluation)

    async def send_last_state(self, log: RankLog, end: messages.EndInPause) -> None:
        """Send the state of an elastic worker's last step, which did not seem to be the last when it ended."""
        if self._schedule.is_saved and self._last_steps is not None:
            saved = self._last_steps.file_content(1)["steps"][end.step]
            send_rows(log, self._channel.post)
            await self._parcels.offer("rank", {"step": end.step, "paused_until": end.time, **saved})

    async def finish(self) -> None:
        """Wait until the state in flight has been sent."""
        if self._sending is not None:
            sending, self._sending = self._sending, None
            await sending


def _writable_folder(folder: bytes | None) -> Path | None:
    """Return the run folder, if writable from this machine."""
    return Path(os.fsdecode(folder)) if folder is not None and os.access(folder, os.R_OK | os.W_OK) else None
