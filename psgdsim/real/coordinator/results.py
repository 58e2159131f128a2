"""Collect the ranks' reports at the end of a run, and list any that are missing."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.real.control import messages
from psgdsim.real.control.messages import MAX_CAUSE
from psgdsim.real.coordinator.barriers import Training
from psgdsim.real.coordinator.members import ABSENT, Event, Left, Said, Signalled
from psgdsim.real.coordinator.supervisor import Supervisor

REPORT_TIMEOUT: Final = 30.0
"""How long the ranks of a failed run may all be silent before the missing reports are given up [s]."""


class Collector:
    """The reports of one run.

    Args:
        supervisor: reads the events of the run.
        training: receives evaluations that arrive late.
        heirs: the ranks that hold the run's models, in order of preference.

    Attributes:
        copied: the amount the relay forwarded, by original sender [byte]; None without a relay.
    """

    def __init__(self, supervisor: Supervisor, training: Training, heirs: Sequence[int]) -> None:
        self._supervisor, self._membership = supervisor, supervisor.membership
        self._training, self._heirs = training, heirs
        self.copied: dict[int, int] | None = None

    async def collect(self) -> None:
        """Collect the reports of a run that has finished."""
        membership = self._membership
        owner = self._training.first
        for member in membership.present:
            member.has_models = member.rank == owner
        membership.send_all(membership.members, messages.Collect(owner))
        while not all(member.is_reported for member in membership.present) or (
            membership.relay is not None and self.copied is None
        ):
            said = await self._supervisor.next()
            if isinstance(said, Said) and not self._take(said):
                raise said.unexpected()
            if isinstance(said, Left) and said.member.has_models and said.member.models is None:
                self._ask_heir(said)

    def _ask_heir(self, left: Left) -> None:
        """Ask the next member for the models, because their owner is lost."""
        present = {member.rank: member for member in self._membership.present}
        heir = next((present[rank] for rank in self._training.counting if rank in present), None)
        if heir is None:
            raise left.unexpected()
        heir.has_models = True
        self._membership.send_all([heir], messages.Collect(heir.rank))

    def _take(self, said: Said) -> bool:
        """Accept a message if it is part of a report; return whether it was."""
        if isinstance(said.message, messages.Part):
            said.member.take_part(said.message)
        elif isinstance(said.message, messages.RelayReport):
            self.copied = said.message.copied
        elif isinstance(said.message, messages.Evaluated):
            self._training.take(said.message)
        else:
            return False
        return True

    async def collect_partial(
        self, error: PsgdsimError, *, is_restart: bool = False, is_deserted: bool = False
    ) -> list[str]:
        """Abort all ranks and collect their partial results, for as long as data keeps arriving.

        A second signal ends the wait. No error raised here may hide the original one.

        Args:
            error: why the run ends.
            is_restart: whether the workers that were started by hand should join again.
            is_deserted: whether the last workers leave after a notice.

        Returns:
            One line for each missing result.
        """
        membership, loop = self._membership, asyncio.get_running_loop()
        awaited = [
            member for member in membership.present if not (member.is_reported or member.is_gone or member.is_returning)
        ]
        # A process that has replaced another one has no models before its first step.
        fresh = {member.rank for member in awaited if member.incarnation > 1 and not member.rows}
        heirs = sorted(self._heirs, key=lambda rank: (rank not in self._training.counting, rank in fresh))
        heir = next((member for rank in heirs for member in awaited if member.rank == rank), None)
        for member in membership.members:
            member.has_models = member is heir or member.models is not None
            membership.send_all(
                [member], messages.Abort(str(error)[:MAX_CAUSE], member is heir, is_restart, is_deserted)
            )
        # A signal to a whole job may reach the workers first. They must still be able to send the model.
        ignores_signal = is_deserted
        end = loop.time() + REPORT_TIMEOUT
        while awaited and loop.time() < end:
            event = await _next(membership.events, end)
            if isinstance(event, Signalled):
                if not ignores_signal:
                    break
                ignores_signal = False
            if isinstance(event, Said) and self._take_safely(event) and event.member in awaited:
                end = loop.time() + REPORT_TIMEOUT  # for all: one may wait for the arrays that another is sending
            left = event.member if isinstance(event, Left) else None
            awaited = [member for member in awaited if not (member.is_reported or member is left)]
        return list(self._missing())

    def _take_safely(self, said: Said) -> bool:
        try:
            return self._take(said)
        except ProtocolError:  # an unreadable report counts as missing
            return False

    def _missing(self) -> Iterator[str]:
        members = [member for _, member in sorted(self._membership.workers.items())]
        if not any(member.stage == "training" for member in members):
            return  # training had not started
        silent = [
            member.name
            for member in members
            if member.report is None and not (member.stage == ABSENT or member.progress.has_notice)
        ]
        if silent:
            yield f"steps and bytes of {', '.join(silent)} are missing: there was no report"
        owner = next((member for member in members if member.models is not None), None)
        first = self._membership.workers[self._training.first].name
        if owner is None:
            yield f"the parameters are missing: {first} could not send them, nor could any other that has them"
        elif owner.name != first:
            yield f"the parameters are those of {owner.name}, for {first} could not send its own"


async def _next(events: asyncio.Queue[Event], end: float) -> Event | None:
    """Return the next event, or None if the deadline passes first."""
    try:
        async with asyncio.timeout_at(end):
            return await events.get()
    except TimeoutError:
        return None
