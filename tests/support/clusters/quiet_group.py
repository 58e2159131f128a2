"""A process group without processes: the test puts the events into its queue."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from psgdsim.real.coordinator.group import ProcessGroup
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import ProcessLayout
from psgdsim.real.net.handshake import ConnectionRole

SETTINGS = SimpleNamespace(
    processes="manual",
    host="127.0.0.1",
    ports=range(1),
    heartbeat_timeout=10.0,
    join_timeout=60.0,
    restarts=0,
    collectives="tcp",
)


class QuietChannel:
    """A channel that keeps what it was told."""

    def __init__(self) -> None:
        self.said: list[Any] = []
        self.is_closed = False

    def post(self, message: Any) -> None:
        self.said.append(message)

    async def close(self) -> None:
        self.is_closed = True


def member(rank: int, **options: Any) -> Member:
    return Member(ConnectionRole.WORKER, rank, QuietChannel(), ("127.0.0.1", 1), f"10.0.0.{rank} (m{rank})", **options)  # type: ignore[arg-type]


def group(num_workers: int, num_servers: int = 0, *, num_joined: int | None = None) -> ProcessGroup:
    """Return a group that all ranks, or the first `num_joined`, have joined."""
    made = ProcessGroup(ProcessLayout(num_workers, SETTINGS, num_servers), token="", on_heartbeat=print)
    for rank in range(num_workers + num_servers if num_joined is None else num_joined):
        made.membership.workers[rank] = member(rank, is_server=rank >= num_workers)
    return made
