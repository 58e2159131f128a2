"""The coordinator's record of the processes of a run; `psgdsim.core.process_group` makes the decisions."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core import process_group
from psgdsim.core.views.groups import RankGroups
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.coordinator.members import CoordinatorEvent, Member, MemberLeft, absent_member, format_rank_name
from psgdsim.scenario.cluster.hosts import Host
from psgdsim.scenario.fields import RealMode


@dataclass(frozen=True)
class ProcessLayout:
    """The processes that a run needs, and where they run.

    Attributes:
        world_size: the number of workers.
        settings: where to listen, and whether to start the processes.
        num_servers: the number of servers.
        model_rank: the rank whose models are the result of the run.
        has_relay: whether there is a relay, which has the number `num_ranks`.
        relay_host: the relay's machine, if given in the hosts file.
        placement: the machine of each rank, if there is a hosts file.
        min_workers: the workers that an elastic run needs to start; None if the run is not elastic.
        saved_ranks: the ranks with a state in the checkpoint, which are assigned first.
        takes_spares: whether a worker that finds all ranks taken may be needed later.
        groups: the ranks of an elastic run that leave and join together.
        starts_servers: whether the coordinator starts the servers, although the workers are started by hand.
        ticket: lets a worker come back after an outage; None if the strategy takes no lost worker back.
        sites: the name of each worker's site, if the data has sites.
        needs_site_names: whether a worker that is started by hand must say which site it is.
    """

    world_size: int
    settings: RealMode
    num_servers: int = 0
    model_rank: int = 0
    has_relay: bool = False
    relay_host: Host | None = None
    placement: Sequence[Host] = ()
    min_workers: int | None = None
    saved_ranks: Collection[int] = ()
    takes_spares: bool = False
    groups: RankGroups = field(default_factory=RankGroups)
    starts_servers: bool = False
    ticket: messages.Ticket | None = None
    sites: Sequence[str] = ()
    needs_site_names: bool = False

    def site(self, rank: int) -> str:
        """Return the name of a rank's site; empty if it has none."""
        return self.sites[rank] if rank < len(self.sites) else ""

    def num_lacking(self, ranks: Collection[int]) -> int:
        """Return how many more ranks must join `ranks` before the run can train."""
        return self.groups.num_missing(ranks, self.min_workers or self.num_ranks)

    @property
    def num_ranks(self) -> int:
        """The number of workers and servers."""
        return self.world_size + self.num_servers

    @property
    def is_launched(self) -> bool:
        """Whether the coordinator starts the ranks, here or on other machines."""
        return self.settings.processes == "local" or bool(self.placement)

    @property
    def is_launched_locally(self) -> bool:
        """Whether the coordinator starts the ranks locally, without a hosts file."""
        return self.is_launched and not self.placement

    @property
    def local_servers(self) -> range:
        """The ranks that the coordinator starts in a run whose workers are started by hand."""
        return range(self.world_size, self.num_ranks) if self.starts_servers else range(0)

    @property
    def log_level(self) -> int:
        """The log level for rank output and connection problems, which the user cannot see on remote machines."""
        return logging.INFO if self.placement else logging.DEBUG

    def name(self, number: int) -> str:
        """Return the name of a process in messages."""
        if number == self.num_ranks:
            return "the relay"
        host = self.placement[number].name if self.placement else ""
        return format_rank_name(number, is_server=number >= self.world_size, host=host, site=self.site(number))


class Membership:
    """The processes that have joined a run, and the event queue.

    Attributes:
        layout: the processes that the run needs.
        workers: the workers and servers that have joined, by rank.
        relay: the relay, once it has joined.
        spares: the channels of the workers that wait for a free rank.
        events: all events of the run, in order.
        expendable: the ranks whose loss does not end the run.
        awaited: the losses of the ranks that the run waits for.
        num_restarts: the restarts that count towards `real.restarts`.
        warnings: warnings for the summary of the run.
        has_proxies: whether the coordinator has forwarded messages between any processes.
        on_join: called with each new member before its first message is read.
        on_rejoin: called with a member that replaces a lost member; None while no rank may be replaced.
        on_send: called with each message of `send_all`.
    """

    def __init__(self, layout: ProcessLayout) -> None:
        self.layout = layout
        self.workers: dict[int, Member] = {}
        self.relay: Member | None = None
        self.spares: list[ControlChannel] = []
        self.events: asyncio.Queue[CoordinatorEvent] = asyncio.Queue()
        self.expendable: Collection[int] = () if layout.min_workers is None else range(layout.world_size)
        self.awaited: dict[int, MemberLeft] = {}
        self.num_restarts = 0
        self.warnings: list[Diagnostic] = []
        self.has_proxies = False
        self.on_join: Callable[[Member], None] = lambda _: None
        self.on_rejoin: Callable[[Member], None] | None = None
        self.on_send: Callable[[messages.ControlMessage], None] = lambda _: None
        self._waiting_since = 0.0
        self._join_timeout: float | None = None

    @property
    def present(self) -> list[Member]:
        """The workers and servers that have joined and are not lost."""
        return [member for member in self.workers.values() if not member.is_lost]

    @property
    def members(self) -> list[Member]:
        """The present ranks and the relay."""
        return [*self.present, *([] if self.relay is None else [self.relay])]

    @property
    def relay_neighbours(self) -> list[int]:
        """The ranks on the relay's machine."""
        if (place := self.layout.relay_host) is not None:
            return [rank for rank, other in enumerate(self.layout.placement) if other.name == place.name]
        return [rank for rank, member in self.workers.items() if member.is_local]

    @property
    def is_manual(self) -> bool:
        """Whether workers join and leave individually, started by neither the coordinator nor a launcher."""
        return not (self.layout.is_launched or any(member.has_launcher for member in self.workers.values()))

    @property
    def is_incomplete(self) -> bool:
        """Whether the run waits for a rank, or one is about to rejoin."""
        return bool(self.awaited) or any(member.is_rejoining for member in self.present)

    @property
    def state(self) -> process_group.ProcessGroupState:
        """A snapshot for the functions of `psgdsim.core.process_group`."""
        layout = self.layout
        joined = [*self.workers.values(), *([] if self.relay is None else [self.relay])]
        return process_group.ProcessGroupState(
            size=layout.num_ranks + layout.has_relay,
            last_heartbeat={member.rank: member.last_heartbeat for member in joined},
            lost={member.rank for member in joined if member.is_lost},
            awaited=tuple(self.awaited),
            expendable=self.expendable,
            allows_rejoin=self.on_rejoin is not None,
            restarts_left=layout.settings.restarts - self.num_restarts if layout.is_launched else None,
            waiting_since=self._waiting_since,
            join_timeout=self._join_timeout,
        )

    def status(self) -> process_group.GroupStatus:
        """Return the membership at this moment."""
        return process_group.group_status(self.state, asyncio.get_running_loop().time())

    def warn(self, code: str, text: str) -> None:
        """Add a warning to the run's outcome."""
        self.warnings.append(Diagnostic(code, text))

    def expect_join(self, timeout: float) -> None:
        """Give the next missing or awaited process `timeout` seconds from now to join."""
        self._waiting_since, self._join_timeout = asyncio.get_running_loop().time(), timeout

    def mark_absent(self, rank: int) -> Member:
        """Record that the run starts without a worker."""
        self.workers[rank] = absent_member(rank, self.layout.placement[rank].name if self.layout.placement else "")
        self.workers[rank].site = self.layout.site(rank)
        return self.workers[rank]

    def wait_for_replacement(self, left: MemberLeft) -> None:
        """Record that the run waits until a lost rank has rejoined."""
        self.awaited[left.member.rank] = left
        self.expect_join(self.layout.settings.join_timeout)

    async def next_event(self) -> CoordinatorEvent | None:
        """Return the next event; None if a missing or awaited process has not joined in time."""
        while self.events.empty():
            status = self.status()
            if status.is_timed_out:
                return None
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(status.deadline):
                    return await self.events.get()
        return self.events.get_nowait()

    def send_all(self, receivers: Iterable[Member], message: messages.ControlMessage) -> None:
        """Send a message without waiting; a broken connection shows up as a `MemberLeft` event."""
        for member in list(receivers):
            member.channel.post(message)
        self.on_send(message)
