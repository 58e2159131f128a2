"""The process groups of one rank: one group for each set of ranks that run collectives together."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import PeerLost
from psgdsim.real.engine.backends import ProcessGroupBackend
from psgdsim.real.engine.groups import ThreadedProcessGroup
from psgdsim.real.engine.order import CollectiveOrder
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.real.net.mesh import PeerMesh

MAX_SLOTS: Final = 32
"""Beyond this number of groups, a rank disconnects the least recently used idle groups."""


@dataclass(eq=False)
class ProcessGroupSlot:
    """This rank's state for the collectives of one set of ranks.

    Attributes:
        token: random. The members' tokens name the process group, so if any member starts afresh, all reconnect.
        group: the process group, after the first collective.
        tasks: the collectives in progress.
        error: the error for the collectives that `ProcessGroupPool.drop` has cancelled.
    """

    token: str = field(default_factory=lambda: secrets.token_hex(8))
    group: ThreadedProcessGroup | None = None
    tasks: set[asyncio.Task[Any]] = field(default_factory=set)
    error: PeerLost | None = None


class ProcessGroupPool:
    """The process groups of a rank, shared by warm-up and training.

    Args:
        backend: creates the process groups.
        mesh: the rank's connections.
        grace: the maximum time to detect the loss of a member [s].
        exclusive_device: the device that no other member of a group may use; empty if the backend has no such rule.
    """

    def __init__(self, backend: ProcessGroupBackend, mesh: PeerMesh, grace: float, exclusive_device: str) -> None:
        self.backend = backend
        self.grace = grace
        self.exclusive_device = exclusive_device
        self.order = CollectiveOrder(mesh.rank)
        self._mesh = mesh
        self._slots: dict[tuple[int, ...], ProcessGroupSlot] = {}

    def slot_for(self, members: tuple[int, ...]) -> ProcessGroupSlot:
        """Return the slot of a set of ranks, marked as the most recently used."""
        slot = self._slots.pop(members, None) or ProcessGroupSlot()
        if len(self._slots) >= MAX_SLOTS:
            idle = [ranks for ranks, other in self._slots.items() if not other.tasks]
            if idle and (group := self._slots.pop(idle[0]).group) is not None:
                group.close()
        self._slots[members] = slot
        return slot

    def ensure_group(self, slot: ProcessGroupSlot, members: Sequence[int], name: str) -> ThreadedProcessGroup:
        """Return the slot's process group of this name, replacing a group of another name."""
        if slot.group is not None and slot.group.name == name:
            return slot.group
        if slot.group is not None:
            slot.group.close()
        group_rank = members.index(self._mesh.rank)
        host = self._mesh.address_for(members)
        slot.group = ThreadedProcessGroup(name, partial(self.backend.connect, name, group_rank, len(members), host))
        return slot.group

    def drop(self, peer: int | None, cause: str) -> None:
        """Drop the slots that include `peer`, or all for None; the affected collectives fail with `PeerLost`."""
        for members in [members for members in self._slots if peer is None or peer in members]:
            slot = self._slots.pop(members)
            other = next(rank for rank in members if rank != self._mesh.rank)
            slot.error = PeerLost(self._mesh.rank, other if peer is None else peer, cause)
            for task in slot.tasks:
                task.cancel()
            if slot.group is not None:
                slot.group.abort()

    async def close(self) -> None:
        """Disconnect all groups."""
        slots = list(self._slots.values())
        self.drop(None, "the run has ended")
        for slot in slots:
            await cancel_tasks(*slot.tasks)
            if slot.group is not None:
                await asyncio.to_thread(slot.group.wait_closed)
