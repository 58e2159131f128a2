"""The process groups of one rank: one for each set of ranks with which it has collectives."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import PeerLost
from psgdsim.real.engine.backends import Backend
from psgdsim.real.engine.groups import Group
from psgdsim.real.engine.order import CollectiveOrder
from psgdsim.real.net.connection import cancel
from psgdsim.real.net.mesh import Mesh

MAX_TEAMS: Final = 32
"""A rank disconnects its least recently used idle groups beyond this number."""


@dataclass(eq=False)
class Team:
    """This rank's state for the collectives of one set of ranks.

    Attributes:
        token: random. The members' tokens name the process group, so if one of them starts afresh, all connect anew.
        group: the process group, after the first collective.
        tasks: the collectives in progress.
        loss: the error for the collectives that `Engine.drop` has cancelled.
    """

    token: str = field(default_factory=lambda: secrets.token_hex(8))
    group: Group | None = None
    tasks: set[asyncio.Task[Any]] = field(default_factory=set)
    loss: PeerLost | None = None


class Engine:
    """The process groups of a rank, which its warm-up and its training share.

    Args:
        backend: creates the process groups.
        mesh: the rank's connections.
        grace: how long it may take until the loss of a member is known [s].
        exclusive_device: the device that no other member of a group may use; empty if the backend has no such rule.
    """

    def __init__(self, backend: Backend, mesh: Mesh, grace: float, exclusive_device: str) -> None:
        self.backend = backend
        self.grace = grace
        self.exclusive_device = exclusive_device
        self.order = CollectiveOrder(mesh.rank)
        self._mesh = mesh
        self._teams: dict[tuple[int, ...], Team] = {}

    def team(self, members: tuple[int, ...]) -> Team:
        """Return the slot of a set of ranks, and mark it as the most recently used."""
        team = self._teams.pop(members, None) or Team()
        if len(self._teams) >= MAX_TEAMS:
            idle = [ranks for ranks, each in self._teams.items() if not each.tasks]
            if idle and (group := self._teams.pop(idle[0]).group) is not None:
                group.close()
        self._teams[members] = team
        return team

    def group(self, team: Team, members: Sequence[int], name: str) -> Group:
        """Return the slot's process group of this name, replacing a group of another name."""
        if team.group is not None and team.group.name == name:
            return team.group
        if team.group is not None:
            team.group.close()
        place = members.index(self._mesh.rank)
        host = self._mesh.address_for(members)
        team.group = Group(name, partial(self.backend.connect, name, place, len(members), host))
        return team.group

    def drop(self, peer: int | None, cause: str) -> None:
        """Drop the slots that include `peer`, or all for None; their collectives fail with `PeerLost`."""
        for members in [members for members in self._teams if peer is None or peer in members]:
            team = self._teams.pop(members)
            other = next(rank for rank in members if rank != self._mesh.rank)
            team.loss = PeerLost(self._mesh.rank, other if peer is None else peer, cause)
            for task in team.tasks:
                task.cancel()
            if team.group is not None:
                team.group.abort()

    async def close(self) -> None:
        """Disconnect all groups."""
        teams = list(self._teams.values())
        self.drop(None, "the run has ended")
        for team in teams:
            await cancel(*team.tasks)
            if team.group is not None:
                await asyncio.to_thread(team.group.wait_closed)
