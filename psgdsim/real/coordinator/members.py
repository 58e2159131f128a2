"""The coordinator's side of the control channels: a record of each process, and one queue of all events."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, cast

import msgspec

from psgdsim._version import __version__
from psgdsim.base.errors import ProtocolError, RankFailed
from psgdsim.base.io.row_series import BLOCK_ROWS, RowSeries, chain_rows
from psgdsim.base.types import PersonalParams
from psgdsim.core import run_checkpoints
from psgdsim.core.process_group import SILENT_SECONDS
from psgdsim.core.trace import RankReport
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.messages import Address, PartKind
from psgdsim.real.control.parcels import FetchArrays, ParcelReceiver
from psgdsim.real.launchers.launch import Child
from psgdsim.real.net.connection import ConnectionEnded
from psgdsim.real.net.handshake import ConnectionRole

HELLO_TIMEOUT = 5.0
ABSENT_STAGE = "absent"


def format_rank_name(rank: int, *, is_server: bool, host: str = "", site: str = "") -> str:
    """Return a rank's name for messages, including the host for a remote rank."""
    name = f"rank {rank} (server)" if is_server else f"rank {rank}"
    name = f"{name} (site {site})" if site else name
    return f"{name} on {host}" if host else name


@dataclass(eq=False)
class Member:
    """The coordinator's record of one process.

    Args:
        role: worker or relay.
        rank: the rank; last rank + 1 for the relay.
        channel: the control channel.
        address: the listening address for frames.
        location: where the process runs, for messages.
        host: the machine's name, if the run has several machines.
        is_server: whether the process is a server.
        has_models: whether the process holds the run's final models.
        has_launcher: whether mpirun, srun or torchrun has started the process.
        is_local: whether the process runs on the coordinator's machine.
        process: the host name and process id.
        site: the name of the worker's site, if the data has sites.

    Attributes:
        stage: the current stage, for messages.
        device: the compute device, known once the process is ready.
        progress: the last heartbeat.
        last_heartbeat: when the last heartbeat arrived, or the process joined, by `perf_counter` [s].
        rows: the step rows.
        saved_rows: the rank's rows in the checkpoint; continued if the process receives the rank's saved state.
        former_rows: the rows of each earlier incarnation.
        num_earlier_processes: the number of incarnations in earlier attempts, if needed to tell old rows from new.
        report: the final report.
        models: the final models, if held by this process.
        personal: the workers' local parameters that belong to `models`.
        failure: the error raised by the process's code, as opposed to the loss of a peer; empty if there is none.
        failed_at: when the process reported an error or the loss of a peer, by `perf_counter` [s].
        peer_silence: how long the lost peer had been silent by then [s].
        is_disconnected: whether the control channel has ended.
        is_lost: whether the process is gone while the run continues.
        incarnation: 1 for the first process with this rank, incremented at each restart.
        nbytes_before: the total sent by earlier incarnations [byte].
        on_rows: called with `rows` and the newly added rows.
        on_record_chunk: receives the next chunk of the replay record.
    """

    role: ConnectionRole
    rank: int
    channel: ControlChannel
    address: Address
    location: str = ""
    host: str = ""
    is_server: bool = False
    has_models: bool = False
    has_launcher: bool = False
    is_local: bool = False
    process: tuple[str, int] = ("", 0)
    site: str = ""
    stage: str = "start-up"
    device: str = ""
    progress: messages.Heartbeat = field(default_factory=messages.Heartbeat)
    last_heartbeat: float = field(default_factory=time.perf_counter)
    rows: RowSeries = field(default_factory=RowSeries)
    saved_rows: RowSeries | None = None
    former_rows: Sequence[RowSeries] = ()
    num_earlier_processes: int = 0
    report: RankReport | None = None
    models: list[Any] | None = None
    personal: PersonalParams = field(default_factory=dict)
    failure: str = ""
    failed_at: float | None = None
    peer_silence: float = 0.0
    is_disconnected: bool = False
    is_lost: bool = False
    incarnation: int = 1
    nbytes_before: int = 0
    on_rows: Callable[[RowSeries, Sequence[dict[str, Any]]], None] = lambda _series, _new: None
    on_record_chunk: Callable[[bytes], None] = lambda _data: None

    def __post_init__(self) -> None:
        self._report_parts = messages.PartAssembler()
        self._num_confirmed = 0
        self._parcels: ParcelReceiver | None = None

    @property
    def name(self) -> str:
        """The name of the process in messages."""
        return (
            "the relay"
            if self.role == ConnectionRole.RELAY
            else format_rank_name(self.rank, is_server=self.is_server, host=self.host, site=self.site)
        )

    @property
    def stage_and_step(self) -> str:
        """The stage and the last step of the process, for messages."""
        return f"{self.stage}, after step {self.progress.step}" if self.progress.step else self.stage

    @property
    def has_reported(self) -> bool:
        """Whether the final report has arrived, and the models too if the process holds them."""
        return self.report is not None and (self.models is not None or not self.has_models)

    @property
    def silence(self) -> float:
        """The time since the last heartbeat if that exceeds `SILENT_SECONDS`; otherwise 0 [s]."""
        seconds = time.perf_counter() - self.last_heartbeat
        return seconds if seconds > SILENT_SECONDS else 0.0

    @property
    def time_since_failure(self) -> float:
        """The time since the process reported an error or the loss of a peer; otherwise 0 [s]."""
        return 0.0 if self.failed_at is None else time.perf_counter() - self.failed_at

    @property
    def absence(self) -> float:
        """How long the process has not trained, due to silence or the loss of a peer [s]."""
        return max(self.silence, self.peer_silence + self.time_since_failure)

    @property
    def is_rejoining(self) -> bool:
        """Whether the process is a replacement that is not training yet."""
        return self.incarnation > 1 and self.stage != "training"

    @property
    def lost_rows(self) -> Sequence[dict[str, Any]]:
        """The rows that no report has."""
        return chain_rows([*self.former_rows, self.rows] if self.report is None else self.former_rows)

    @property
    def lost_nbytes(self) -> int:
        """The amount sent in completed steps that no report counts [byte]."""
        has_rows = self.report is None and len(self.rows) > 0
        return self.nbytes_before + (int(self.rows[-1]["bytes"]) if has_rows else 0)

    def inherit_from(self, former: Member) -> None:
        """Replace a lost process, and inherit its rows and byte count."""
        self.incarnation = former.incarnation + 1
        self.former_rows = [series for series in (*former.former_rows, former.rows) if series]
        self.nbytes_before, self.device = former.lost_nbytes, former.device

    def record_failure(self, failed: messages.ProcessFailed) -> None:
        """Record that the member's program has failed."""
        self.failed_at = time.perf_counter()
        self.peer_silence = max(self.peer_silence, failed.silence)
        if failed.lost_peer is None:
            self.failure = failed.cause

    def add_rows(self, rows: Sequence[dict[str, Any]]) -> None:
        """Append the rows of the member's next steps."""
        if self.num_earlier_processes:
            rows = [row | {"incarnation": self.num_earlier_processes + self.incarnation} for row in rows]
        if rows:
            self.rows.extend(rows)
            self.on_rows(self.rows, rows)
            self._confirm_rows()

    def store_rows(self) -> None:
        """Write all of the member's rows to disk."""
        self.rows.flush()
        self._confirm_rows()

    def _confirm_rows(self) -> None:
        """Let the process discard the rows on disk; other rows are kept in case the coordinator is killed."""
        link = self.rows.link
        if link.num_rows >= self._num_confirmed + BLOCK_ROWS and not (self.is_disconnected or self.is_lost):
            self._num_confirmed = link.num_rows
            self.channel.post(messages.RowsStored(link))

    def accept_parcels(self, max_nbytes: int, save: Callable[[int, PartKind, Any], None], fetch: FetchArrays) -> None:
        """Start receiving the member's parcels; `save` gets the rank and each parcel that goes to disk."""

        def deliver(kind: PartKind, tree: Any) -> None:
            if kind == "models":
                self.models = run_checkpoints.load_arrays(tree)
            elif kind == "personal":
                self.personal = run_checkpoints.load_arrays(tree)
            else:
                save(self.rank, kind, tree)

        self._parcels = ParcelReceiver(self.channel, max_nbytes, deliver, fetch)

    def drop_parcels(self) -> None:
        """Stop waiting for the arrays that were requested from the member."""
        if self._parcels is not None:
            self._parcels.close()

    def add_part(self, part: messages.DataPart) -> None:
        """Accept one part of the final report or of a parcel.

        Raises:
            ProtocolError: the report or parcel is too large or malformed.
        """
        if part.kind == "report":
            if (data := self._report_parts.add(part)) is not None:
                self._read_report(data)
        elif self._parcels is None:
            raise ProtocolError("it sent a parcel before its welcome")
        else:
            self._parcels.add_part(part)

    def _read_report(self, data: bytearray) -> None:
        try:
            self.report = msgspec.msgpack.decode(data, type=RankReport)
        except (msgspec.MsgspecError, RecursionError) as error:
            raise ProtocolError(f"its report: {error}") from None
        self.report.rows = self.report.rows or chain_rows([self.rows])


class _NullChannel:
    """The channel of a rank that no process has taken."""

    def post(self, _message: messages.ControlMessage) -> None:
        """Drop a message."""


def absent_member(rank: int, host: str = "") -> Member:
    """Return the record of a worker that has not joined, marked as lost to allow a later replacement."""
    channel = cast(ControlChannel, _NullChannel())
    member = Member(ConnectionRole.WORKER, rank, channel, ("", 0), "no process", host, stage=ABSENT_STAGE)
    member.is_disconnected = member.is_lost = True
    return member


@dataclass(frozen=True)
class MemberJoined:
    """A process has said hello."""

    member: Member


@dataclass(frozen=True)
class MessageReceived:
    """A process has sent a message."""

    member: Member
    message: messages.ControlMessage

    def to_error(self) -> RankFailed:
        """Return the error for receiving this message out of order."""
        cause = f"it said {type(self.message).__name__} out of order"
        return RankFailed(self.member.name, self.member.stage_and_step, cause)


@dataclass(frozen=True)
class MemberLeft:
    """A process's control channel has closed or failed; or, `is_orderly`, the process is dismissed after a notice."""

    member: Member
    cause: str
    is_orderly: bool = False

    def to_error(self) -> RankFailed:
        """Return the error for this loss in a run that needs every rank."""
        return RankFailed(self.member.name, self.member.stage_and_step, self.cause)


@dataclass(frozen=True)
class ChildExited:
    """A process on this machine has ended."""

    child: Child


@dataclass(frozen=True)
class SignalReceived:
    """This process has received a termination signal."""

    signum: int


@dataclass(frozen=True)
class LaunchFinished:
    """All local processes have started, or a launch has failed."""


CoordinatorEvent = MemberJoined | MessageReceived | MemberLeft | ChildExited | SignalReceived | LaunchFinished


async def receive_hello(channel: ControlChannel) -> messages.Hello:
    """Return a new process's hello.

    Raises:
        ProtocolError: the process sent another message, timed out, or runs a different version.
    """
    try:
        async with asyncio.timeout(HELLO_TIMEOUT):
            message = await channel.receive()
    except (TimeoutError, ConnectionEnded):
        raise ProtocolError("it did not say hello") from None
    if not isinstance(message, messages.Hello):
        raise ProtocolError(f"it said {type(message).__name__} before hello")
    if message.version != __version__:
        versions = f"the coordinator has psgdsim {__version__}, the worker {message.version}"
        raise ProtocolError(f"{versions}; install the same on both")
    return message


async def read_messages(member: Member, events: asyncio.Queue[CoordinatorEvent]) -> None:
    """Queue every message from a process, and a `MemberLeft` event when the channel ends."""
    try:
        while True:
            message = await member.channel.receive()
            if isinstance(message, messages.Heartbeat):
                member.progress, member.last_heartbeat = message, time.perf_counter()
                member.add_rows(message.rows)
            if isinstance(message, messages.NewRows):
                member.add_rows(message.rows)
                continue
            if isinstance(message, messages.StateRestored) and member.saved_rows is not None:
                member.rows = member.saved_rows
            if isinstance(message, messages.ProcessReady):
                member.device = message.device
            if isinstance(message, messages.ProcessFailed):
                member.record_failure(message)
            if isinstance(message, messages.DataPart) and message.kind in ("rank", "best"):
                member.add_part(message)
                await asyncio.sleep(0)  # a slow disk must not keep the other channels from being read
                continue
            if isinstance(message, messages.DataPart) and message.kind == "record":
                member.on_record_chunk(message.data)
                continue
            events.put_nowait(MessageReceived(member, message))
    except (ConnectionEnded, ProtocolError) as error:
        member.is_disconnected = True
        events.put_nowait(MemberLeft(member, str(error)))
    finally:
        member.drop_parcels()
