"""A worker whose group leaves and joins as a whole."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from psgdsim.base.types import Params
from psgdsim.core.node import Job
from psgdsim.core.views.protocol import MembershipRequest, View
from psgdsim.strategies.common.elastic.worker import ElasticWorker, ViewEnded


class GroupedWorker(ElasticWorker):
    """The program of one rank of a group.

    Local steps wait for messages from the group, so a loss within the group also interrupts local steps. The other
    groups continue until their next vote.
    """

    _is_group_broken = False
    _is_between_steps = False

    async def _train_in_view(self, view: View) -> bool:
        self._is_group_broken = False
        self._is_between_steps = True
        if any(receiver == self._node.rank for _, receiver in view.copies):
            # If the copy is cut short, an earlier state must not pass for the one that the rest of the group has got.
            self.step = 0
            self.state = None
        return await super()._train_in_view(view)

    async def _watch_revocation(self, job: Job) -> None:
        await super()._watch_revocation(job)
        if self._is_interruptible:  # the job has been cancelled
            return
        await self._node.consult(MembershipRequest("watch_group", self._view.number))
        self._is_group_broken = True
        if not self._is_between_steps:
            job.cancel()

    async def _begin_step(self) -> None:
        if self._is_group_broken:
            raise ViewEnded
        self._is_between_steps = False
        await super()._begin_step()

    async def checkpoint(self, step: int, models: Sequence[Params], state: Any) -> bool:
        """End a step without interruption, because a vote or a barrier may have counted this rank already."""
        self._is_between_steps = True
        return await super().checkpoint(step, models, state)
