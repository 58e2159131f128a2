"""The typed messages between the coordinator and the workers; see `envelope` for the encoding."""

from __future__ import annotations

import functools
import operator
from collections.abc import Mapping
from typing import Any, Final, Literal

import msgspec

from psgdsim.base.errors import ProtocolError
from psgdsim.base.io.row_file import RowLink
from psgdsim.core.stop_rules import StepIntervals
from psgdsim.core.views.protocol import MembershipRequest, View
from psgdsim.real.control.emulation import Notice

PART_NBYTES: Final = 2**19
"""Size of the parts in which larger data travels."""

MAX_JOINED_NBYTES: Final = 2**32
"""The largest report, or head of a parcel."""

Address = tuple[str, int]

PartKind = Literal["report", "models", "rank", "record", "best", "personal", "last", "site"]

SiteQuestion = Literal["outline", "summary", "facts"]


MAX_CAUSE_LENGTH: Final = 10_000
"""Longest text of a failure [characters]."""


class ControlMessage(msgspec.Struct, tag=True, forbid_unknown_fields=True):
    """Base of all control messages."""


class Ticket(ControlMessage):
    """Permission to reconnect after an outage; the first reply to a worker if lost workers may rejoin.

    Attributes:
        run_key: random, and the same in all attempts of the run.
        timeout: how long the worker should try [s].
        rank: the previous rank, filled in by the worker.
    """

    run_key: str
    timeout: float
    rank: int | None = None


class Hello(ControlMessage, omit_defaults=True):  # so that a coordinator of any release can read the version
    """A process asks to join; the first message of a worker and of the relay.

    Attributes:
        version: the sender's psgdsim version.
        pid: the process id.
        port: the listening port for frames.
        machine: the host name.
        rank: the requested rank (last rank + 1 for the relay); None for any free rank.
        has_launcher: whether mpirun, srun or torchrun has started this process together with all others.
        ticket: the ticket of a reconnecting worker.
        site: the name of the worker's site, if the user has given one.
    """

    version: str
    pid: int
    port: int
    machine: str
    rank: int | None = None
    has_launcher: bool = False
    ticket: Ticket | None = None
    site: str | None = None


class Spare(ControlMessage):
    """All ranks are taken; the worker waits until one is free."""


class Refused(ControlMessage):
    """The coordinator refuses the process."""

    reason: str


class SiteRequest(ControlMessage):
    """The coordinator asks a site about its data before a run; the answer comes as parts of the kind `site`.

    Attributes:
        question: what is asked; the merged answers to `summary` precede the next one, in such parts too.
        rank: the rank that the process must ask for when it returns for the run.
        site: the site's name; empty for a server, which does not answer.
        scenario: as in `Welcome`.
        heartbeat_timeout: likewise.
        plugins: likewise.
    """

    question: SiteQuestion
    rank: int
    site: str
    scenario: str
    heartbeat_timeout: float
    plugins: Mapping[str, Mapping[str, str]] = {}


class Welcome(ControlMessage):
    """The coordinator assigns a rank to a process; sent when the rendezvous is complete.

    Attributes:
        rank: the worker's rank; for the relay, the number after the last.
        num_ranks: how many ranks there are.
        scenario: the whole scenario, as text.
        name: the scenario's name.
        peers: each rank's listening address for frames, followed by the relay's, if any.
        run_id: random; the connections among workers are authenticated by a key derived from this id.
        max_frame: the largest frame to accept [byte].
        heartbeat_timeout: how long either side may be silent [s].
        first_step: the step at which the programs begin.
        incarnation: 1 for the rank's first process; later processes start while the other ranks are training.
        absent: the ranks that are lost or not back yet; each connects to this rank on rejoining.
        neighbours: the ranks on the worker's machine, including this rank.
        folder: the path of the run folder on the coordinator's machine; None if there is none.
        plugins: the digests of the plugins, which the rank compares with its own before it imports any.
        inputs: the data whose digests the rank must report.
        store_port: where the coordinator's machine has the store of `real.collectives`; 0 if there is none.
        intervals: the steps of epochs and evaluations, which must be the same for all ranks even if their data is not.
        repeated_rounds: the rounds that a private run has lost to interruptions, which its epsilon counts.
        relay_neighbours: the ranks on the relay's machine.
        site: the name of the rank's site, if it has one.
        should_encrypt: whether connections to ranks on other machines use TLS; those to the coordinator always do.
        agreement: the sites' agreement, if any. It precedes the welcome in parts of the kind `site`, and is filled in
            by the receiver.
    """

    rank: int
    num_ranks: int
    scenario: str
    name: str
    peers: list[Address]
    run_id: str
    max_frame: int
    heartbeat_timeout: float
    first_step: int = 1
    incarnation: int = 1
    absent: list[int] = []
    neighbours: list[int] = []
    folder: bytes | None = None
    plugins: Mapping[str, Mapping[str, str]] = {}
    inputs: list[str] = []
    store_port: int = 0
    intervals: StepIntervals = StepIntervals()
    repeated_rounds: int = 0
    relay_neighbours: list[int] = []
    site: str = ""
    should_encrypt: bool = True
    agreement: bytes = b""


class InputDigests(ControlMessage):
    """The digests of the plugins or the data on a rank's machine (see `real.inputs`); sent before the warm-up."""

    digests: Mapping[str, Mapping[str, str]]


class PeerUnreachable(ControlMessage):
    """A process cannot connect to another one.

    Attributes:
        peer: the rank of the other process, or the number after the last for the relay.
        cause: the connection error.
    """

    peer: int
    cause: str


class ConnectToPeer(ControlMessage):
    """A request to connect to a peer whose own attempt to connect has failed.

    Attributes:
        peer: the process to connect to.
        detour: if that failed too, the number of the connection that the coordinator proxies for the pair.
        incarnation: the peer's incarnation.
    """

    peer: int
    detour: int | None = None
    incarnation: int = 1


class ProcessReady(ControlMessage):
    """The process is connected to all others, and a worker has finished its warm-up.

    Attributes:
        arithmetic: tells apart machines whose results differ in the last bits.
        device: the device that a worker computes on.
        warnings: advice for the user about the worker's devices.
        num_threads: the size of XLA's thread pool, which decides how a long sum is split; 0 if that is irrelevant.
    """

    arithmetic: str = ""
    device: str = ""
    warnings: tuple[str, ...] = ()
    num_threads: int = 0


class StartTraining(ControlMessage):
    """Training starts or resumes now.

    Attributes:
        time: the training time at which to start [s].
        is_mixed: whether replicas periodically adopt the models of rank 0.
        since_best: `Schedule.since_best`, from which an asynchronous rank continues to count the patience.
        is_late: whether `TimeUp` has been sent, so that the rank must ask for the last step.
    """

    time: float = 0.0
    is_mixed: bool = False
    since_best: list[dict[str, float | int | None]] | None = None
    is_late: bool = False


class TimeUp(ControlMessage):
    """From a rank: `max_time` is reached. From the coordinator: pass no further step, and send `StepPassed`."""


class StepPassed(ControlMessage):
    """The highest step after which a rank has decided to continue."""

    step: int


class LastStep(ControlMessage):
    """The step with which `max_time` ends the run."""

    step: int


class EndInPause(ControlMessage):
    """`max_time` has ended a pause at `time` [s]: meet at the barrier of the last step, and then save that step."""

    step: int
    time: float


class BarrierReached(ControlMessage):
    """A rank has reached a step barrier of the counting ranks.

    Attributes:
        step: the step.
        time: the end time of the step [s].
        is_reached: whether an asynchronous rank has found that its models reach the target.
    """

    step: int
    time: float
    is_reached: bool = False


class EvalRequest(ControlMessage):
    """Ask the first counting rank to evaluate the models."""

    step: int


class EvalResult(ControlMessage):
    """The first counting rank's evaluation, one row per model; asynchronous runs, and step 0, come unrequested.

    Attributes:
        step: the step after which the models were evaluated.
        rows: the metrics (see `metrics.base.Row`).
        time: when that step ended [s], unless the coordinator asked.
    """

    step: int
    rows: list[dict[str, float | int | str | dict[str, list[float | int | None]] | None]]
    time: float | None = None


class RankLost(ControlMessage):
    """A rank is lost; the run continues without the rank, permanently or until a rejoin.

    Attributes:
        rank: the lost rank.
        cause: why.
        incarnation: the incarnation of the lost process.
    """

    rank: int
    cause: str
    incarnation: int = 1


class QuorumQuery(ControlMessage):
    """A worker's request about the members, in a run whose workers may leave and join."""

    request: MembershipRequest


class QuorumReply(ControlMessage):
    """The answer to `QuorumQuery`.

    Attributes:
        kind: the kind of the request.
        number: the view number of the request.
        time: the training time [s].
        view: the new view, if any.
        verdict: the result of a vote.
    """

    kind: str
    number: int
    time: float
    view: View | None = None
    verdict: str | None = None


class StopTraining(ControlMessage):
    """The target is reached: an asynchronous counting rank must stop after the current step."""


class SaveRequest(ControlMessage):
    """A rank is asked to send its state after a step that no rank has finished yet."""

    step: int


class ResumeAfterBarrier(ControlMessage):
    """The barrier is released; training continues or ends.

    Attributes:
        step: the barrier's step.
        go_on: whether there is another step.
        pause: the time that the coordinator took to decide [s], excluded from training time.
    """

    step: int
    go_on: bool
    pause: float


class ServerStepEnded(ControlMessage):
    """A leading server has ended a step without a barrier; the coordinator answers the workers that wait at one.

    Attributes:
        step: the step.
        continues: whether there is another step.
    """

    step: int
    continues: bool


class HoldClock(ControlMessage):
    """A leading server begins an evaluation; the coordinator passes this on to the workers."""


class ReleaseClock(ControlMessage):
    """That evaluation has ended after `pause` [s], which does not count as training time."""

    pause: float


class ProgramFinished(ControlMessage):
    """A worker's program has ended.

    Attributes:
        time: when the program ended [s].
        lost: the peers that the worker has lost, each with the cause.
        num_engine_calls: the number of the worker's collectives that went through torch.distributed.
        last_step: the step of the models that the worker has; 0 if it has none.
        evaluation_seconds: how long evaluations have held up the rank while the clock ran [s].
    """

    time: float
    lost: dict[int, str] = {}
    num_engine_calls: int = 0
    last_step: int = 0
    evaluation_seconds: float = 0.0


class CollectResults(ControlMessage):
    """After all ranks have finished, request a report from a process, and the models from rank `owner`."""

    owner: int = 0


class DataPart(ControlMessage):
    """A piece of something larger than a message: a report (msgpack), a replay record, or a parcel (see `parcels`).

    The parcels are a rank's saved state, a rank's last steps, the best and the final models, and the workers' local
    parameters. Ranks send their saved state after a step, and receive it before they resume. Pieces of a record are
    appended to the record's file on arrival.
    """

    kind: PartKind
    data: bytes
    is_last: bool


class ArrayRequest(ControlMessage):
    """The answer to the offer of a parcel: the names of the arrays to send next; none once no more are needed."""

    kind: PartKind
    names: list[str]


class NewRows(ControlMessage):
    """A rank's next step rows, when too urgent or too large for a heartbeat."""

    rows: list[dict[str, float | int | bool | None]]


class RowsStored(ControlMessage):
    """The link to a rank's rows on disk, which the rank may now discard."""

    link: RowLink


class EvaluationsStored(ControlMessage):
    """Every checkpoint on disk has the evaluations up to `step`, which the rank may now discard."""

    step: int


class StateRestored(ControlMessage):
    """A rank has received its saved state."""


class RelayReport(ControlMessage):
    """The amount the relay forwarded, by original sender [byte]."""

    copied: dict[int, int]


class ProcessFailed(ControlMessage):
    """A process has failed.

    Attributes:
        where: the stage or step of the failure.
        cause: the reason.
        lost_peer: the lost rank, if the failure is the loss of a peer; the root cause then lies with that rank.
        silence: how long the lost peer has been silent [s].
    """

    where: str
    cause: str
    lost_peer: int | None = None
    silence: float = 0.0


class AbortRun(ControlMessage):
    """The run has failed; a worker is asked to stop at once and to report partial results.

    Attributes:
        cause: why.
        is_heir: whether this worker's models become the run's result.
        is_restart: whether the run will restart, so that a worker that was started by hand joins again.
        is_deserted: whether the last workers with the model leave after a notice, and are to send their states.
    """

    cause: str
    is_heir: bool
    is_restart: bool = False
    is_deserted: bool = False


class EmulationMessage(ControlMessage):
    """A notice of an emulated run, with the due time by `perf_counter` of the run's only machine [s]."""

    notice: Notice
    at: float


class Shutdown(ControlMessage):
    """The process is asked to end; `is_restart` as in `AbortRun`."""

    is_restart: bool = False


class Heartbeat(ControlMessage):
    """A heartbeat; a worker's heartbeat also reports progress.

    Attributes:
        step: the number of finished steps.
        time: when the last step ended [s].
        loss: the loss of the last step, if any.
        nbytes: the total that the worker has sent [byte].
        state: `waiting` while blocked on a message, `meeting` at a step barrier, `ended` when the program is not
            running.
        waits: descriptions of the pending waits of a blocked worker.
        messages_sent: the number of messages sent so far, one per receiver.
        messages_received: the number of messages received so far.
        rows: the rows of the steps finished since the last heartbeat, if rows are kept.
        has_notice: whether the worker has received SIGTERM, and wants to leave.
    """

    step: int = 0
    time: float = 0.0
    loss: float | None = None
    nbytes: int = 0
    state: Literal["busy", "waiting", "meeting", "ended"] = "busy"
    waits: list[str] = []
    messages_sent: int = 0
    messages_received: int = 0
    rows: list[dict[str, float | int | bool | None]] = []
    has_notice: bool = False


AnyMessage: Any = functools.reduce(operator.or_, ControlMessage.__subclasses__())


def split_into_parts(kind: PartKind, data: bytes) -> list[DataPart]:
    """Cut data into messages."""
    starts = range(0, max(len(data), 1), PART_NBYTES)
    return [DataPart(kind, data[at : at + PART_NBYTES], at + PART_NBYTES >= len(data)) for at in starts]


class PartAssembler:
    """The inverse of `split_into_parts`, for the messages of one sender."""

    def __init__(self) -> None:
        self._incomplete: dict[PartKind, bytearray] = {}

    def add(self, part: DataPart) -> bytearray | None:
        """Add the next part; return the assembled data after the last part.

        Raises:
            ProtocolError: the data is too large.
        """
        data = self._incomplete.setdefault(part.kind, bytearray())
        data += part.data
        if len(data) > MAX_JOINED_NBYTES:
            raise ProtocolError(f"a report of more than {MAX_JOINED_NBYTES} bytes")
        return self._incomplete.pop(part.kind) if part.is_last else None
