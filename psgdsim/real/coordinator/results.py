"""Collect the ranks' reports at the end of a run, and list any that are missing."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from psgdsim.base.errors import Interrupted, ProtocolError, PsgdsimError
from psgdsim.real.control import messages
from psgdsim.real.control.messages import MAX_CAUSE_LENGTH
from psgdsim.real.coordinator.barriers import TrainingController
from psgdsim.real.coordinator.members import ABSENT_STAGE, CoordinatorEvent, MemberLeft, MessageReceived, SignalReceived
from psgdsim.real.coordinator.supervisor import Supervisor

REPORT_TIMEOUT: Final = 30.0
"""How long the ranks of a failed run may all be silent before the missing reports are given up [s]."""

START_UP_REPORT_TIMEOUT: Final = 2.0
"""The same before training, when a rank that is still building its model has no report to send [s]."""


class ReportCollector:
    """The reports of one run.

    Args:
        supervisor: reads the events of the run.
        training: receives evaluations that arrive late.
        model_holders: the ranks that hold the run's models, in order of preference.
        scores_mean: whether the run's result is the mean of all workers' models.

    Attributes:
        relayed_nbytes: the amount the relay forwarded, by original sender [byte]; None without a relay.
    """

    def __init__(
        self,
        supervisor: Supervisor,
        training: TrainingController,
        model_holders: Sequence[int],
        *,
        scores_mean: bool = False,
    ) -> None:
        self._scores_mean = scores_mean
        self._supervisor, self._membership = supervisor, supervisor.membership
        self._training, self._model_holders = training, model_holders
        self.relayed_nbytes: dict[int, int] | None = None

    async def collect(self) -> None:
        """Collect the reports of a run that has finished."""
        membership = self._membership
        owner = self._training.lead_rank
        for member in membership.present:
            member.has_models = member.rank == owner
        membership.send_all(membership.members, messages.CollectResults(owner))
        while not all(member.has_reported for member in membership.present) or (
            membership.relay is not None and self.relayed_nbytes is None
        ):
            event = await self._supervisor.next_event()
            if isinstance(event, MessageReceived) and not self._accept_message(event):
                raise event.to_error()
            if isinstance(event, MemberLeft) and event.member.has_models and event.member.models is None:
                self._ask_next_for_models(event)

    def _ask_next_for_models(self, left: MemberLeft) -> None:
        """Ask the next member for the models after the previous holder is lost, or all members for a mean."""
        present = {member.rank: member for member in self._membership.present}
        holders = [present[rank] for rank in self._training.counting_ranks if rank in present]
        if not holders:
            raise left.to_error()
        for holder in holders if self._scores_mean else holders[:1]:
            if not holder.has_models:
                holder.has_models = True
                self._membership.send_all([holder], messages.CollectResults(holder.rank))

    def _accept_message(self, event: MessageReceived) -> bool:
        """Accept a message that is part of a report; return whether the message was accepted."""
        if isinstance(event.message, messages.DataPart):
            event.member.add_part(event.message)
        elif isinstance(event.message, messages.RelayReport):
            self.relayed_nbytes = event.message.copied
        elif isinstance(event.message, messages.EvalResult):
            self._training.record_evaluation(event.message)
        else:
            return False
        return True

    async def collect_partial(
        self, error: PsgdsimError | Interrupted, *, is_restart: bool = False, is_deserted: bool = False
    ) -> list[str]:
        """Abort all ranks and collect their partial results, for as long as data keeps arriving.

        A second signal ends the wait. No error raised here may hide the original error.

        Args:
            error: why the run ends.
            is_restart: whether the workers that were started by hand should join again.
            is_deserted: whether the last workers leave after a notice.

        Returns:
            One line for each missing result.
        """
        membership, loop = self._membership, asyncio.get_running_loop()
        awaited = [
            member
            for member in membership.present
            if not (member.has_reported or member.is_disconnected or member.is_rejoining)
        ]
        # A process that has replaced another one has no models before its first step.
        fresh = {member.rank for member in awaited if member.incarnation > 1 and not member.rows}
        holders = sorted(
            self._model_holders, key=lambda rank: (rank not in self._training.counting_ranks, rank in fresh)
        )
        heirs = [member for rank in holders for member in awaited if member.rank == rank]
        if is_restart or not self._scores_mean:
            heirs = heirs[:1]
        for member in membership.members:
            is_heir = member in heirs
            member.has_models = is_heir or member.models is not None
            abort = messages.AbortRun(str(error)[:MAX_CAUSE_LENGTH], is_heir, is_restart, is_deserted)
            membership.send_all([member], abort)
        # A signal to a whole job may reach the workers first. They must still be able to send the model.
        ignores_signal = is_deserted
        end = loop.time() + (REPORT_TIMEOUT if self._has_trained else START_UP_REPORT_TIMEOUT)
        while awaited and loop.time() < end:
            event = await _next_event(membership.events, end)
            if isinstance(event, SignalReceived):
                if not ignores_signal:
                    break
                ignores_signal = False
            if isinstance(event, MessageReceived) and self._try_accept_message(event) and event.member in awaited:
                end = loop.time() + REPORT_TIMEOUT  # for all: one may wait for the arrays that another is sending
            left = event.member if isinstance(event, MemberLeft) else None
            awaited = [member for member in awaited if not (member.has_reported or member is left)]
        return list(self._describe_missing())

    def _try_accept_message(self, event: MessageReceived) -> bool:
        try:
            return self._accept_message(event)
        except ProtocolError:  # an unreadable report counts as missing
            return False

    @property
    def _has_trained(self) -> bool:
        return any(member.stage == "training" for member in self._membership.workers.values())

    def _describe_missing(self) -> Iterator[str]:
        if not self._has_trained:
            return
        members = [member for _, member in sorted(self._membership.workers.items())]
        silent = [
            member.name
            for member in members
            if member.report is None and not (member.stage == ABSENT_STAGE or member.progress.has_notice)
        ]
        if silent:
            yield f"steps and bytes of {', '.join(silent)} are missing: there was no report"
        owner = next((member for member in members if member.models is not None), None)
        first = self._membership.workers[self._training.lead_rank].name
        if owner is None:
            yield f"the parameters are missing: {first} could not send them, nor could any other that has them"
        elif owner.name != first and not self._scores_mean:
            yield f"the parameters are those of {owner.name}, for {first} could not send its own"


async def _next_event(events: asyncio.Queue[CoordinatorEvent], end: float) -> CoordinatorEvent | None:
    """Return the next event, or None if the deadline passes first."""
    try:
        async with asyncio.timeout_at(end):
            return await events.get()
    except TimeoutError:
        return None
