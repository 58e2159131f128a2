"""The trace of a run: typed rows with the same schema in both drivers.

A `RankLog` collects one rank's timeline events, seconds by activity, bytes, and one row per step. The driver supplies
the clock.
"""

from __future__ import annotations

import math
import operator
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, runtime_checkable

from psgdsim.base.errors import RunError
from psgdsim.base.io.row_file import RowFile, RowLink
from psgdsim.base.io.row_series import LINK_KEY, chain_rows
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.columns import ACTIVITIES, Activity, StepMeasurements, recorded_columns, step_row
from psgdsim.core.delay_causes import RANDOM_DELAYS, delay_name
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.timeline_budget import RecentEvents, TimelineBudget

if TYPE_CHECKING:
    from psgdsim.base.types import Params, PersonalParams
    from psgdsim.core.metrics.base import BestEvaluation
    from psgdsim.core.node import Kernel
    from psgdsim.core.views.downtimes import WorkerDowntime
    from psgdsim.core.views.history import ViewHistory

_SAVED_COUNTERS = ("sent_nbytes", "payload_nbytes", "relay_nbytes", "remote_nbytes", "num_replaced", "samples")

_SHARE_TOLERANCE = 1e-9
"""The share of a computation that rounding may leave after all kernels have finished."""

_NUMBER_TYPES = frozenset({int, float, bool})
_ACTIVITY_INDEX = {activity: index for index, activity in enumerate(ACTIVITIES)}
_IDLE = _ACTIVITY_INDEX["wait"]

EngineName = Literal["event-driven", "vectorized", "time only"]
"""A simulation's engine (see docs/execution.md)."""

TraceLevel = Literal["off", "steps", "full"]
"""The trace level: `full` keeps events and step rows; `steps` only rows; `off` only the last row of most ranks."""

VOTE_EVENT, WRITE_EVENT, READ_EVENT, LATENCY_EVENT = "vote", "write checkpoint", "read checkpoint", "latency"
"""The names of the events of kind `pause`."""

PAUSED_STAGE = "paused"
"""The stored stage of a run that waits for lost ranks; details follow after a colon."""

MAX_EVENTS = 2_000_000
"""The maximum number of events, divided among the ranks; further events are counted but not kept."""

LONG_RUN_STEPS = 20_000
LONG_RUN_EVENTS = 10_000
"""By default, a real run that may have more than `LONG_RUN_STEPS` steps keeps only this many events of each rank."""


class TraceEvent(NamedTuple):
    """One thing that took time on one rank, or happened to the network.

    A collective without single messages has two events on each member, which begin at the last entry: a `send` of all
    the member's bytes over the member's slowest route, and a `receive` without a peer that lasts until the member has
    finished. Each `delay` marks a part of that time that disturbances have added, on one member of the group.
    A single message's random `delay` is with its sender.

    Attributes:
        kind: `compute`, `encode`, `send`, `receive`, `pause`, `fault`, `change` or `delay`.
        name: the kernel, the message's tag, or a description of the event.
        start: the start time [s].
        end: the end time [s].
        step: the current step.
        peer: the other rank of a message, -1 where there is none or there are several. If several groups run a
            collective side by side, each group's `receive` and `delay` have its own negative number.
        nbytes: the frame's size [byte], 0 where there is none.
    """

    kind: str
    name: str
    start: float
    end: float
    step: int
    peer: int = -1
    nbytes: int = 0


class RankLogSnapshot(NamedTuple):
    """A snapshot of a rank's counters: the time [s], bytes sent, seconds by activity, and samples."""

    time: float
    sent_nbytes: int
    seconds: list[float]
    samples: int = 0


class StepTotals(NamedTuple):
    """The totals of a rank's steps: the three byte counts of `RankLog`, samples, and seconds by activity."""

    sent_nbytes: int
    payload_nbytes: int
    relay_nbytes: int
    samples: int
    seconds: Sequence[float]

    def since(self, before: StepTotals) -> StepTotals:
        """Return the growth since earlier counts."""
        seconds = list(map(operator.sub, self.seconds, before.seconds))
        return StepTotals._make([*map(operator.sub, self[:-1], before[:-1]), seconds])

    def times(self, num: int) -> StepTotals:
        """Return the counts of `num` repetitions."""
        return StepTotals._make([*(num * count for count in self[:-1]), [num * time for time in self.seconds]])


class RewindPoint(NamedTuple):
    """The end of a rank's step: the samples and seconds by activity until then, and the step's row."""

    samples: int = 0
    seconds: Sequence[float] = (0.0,) * len(ACTIVITIES)
    row: dict[str, Any] | None = None


class RestartRecord(NamedTuple):
    """A restart from a checkpoint, as in `summary.json`.

    Attributes:
        time: when training stopped [s].
        after_step: the step of the checkpoint; 0 if there was none yet.
        lost_steps: the later steps that had ended.
        lost_s: the time that training had run since the checkpoint was written or read [s].
        wait_s: the time until training continued: the wait for workers, their start-up and the reading [s].
    """

    time: float
    after_step: int
    lost_steps: int
    lost_s: float
    wait_s: float


@dataclass
class RankLog:
    """Everything one rank reports.

    Args:
        rank: the rank that owns the log.
        clock: returns the time [s].
        max_events: how many events are kept; with 0, events are not even counted.
        keeps_rows: whether the rows of all steps are kept; if not, only the last row of each incarnation.
        budget: chooses the steps whose events are kept; fault events are always kept.
        num_awaited: the number of workers, if the rank is a server in lock step; otherwise 0.

    Attributes:
        rows: the step rows, after the first `num_released`, which the driver has on disk.
        stored: in real mode, the link to the released rows.
    """

    rank: int
    clock: Callable[[], float]
    max_events: int = MAX_EVENTS
    keeps_rows: bool = True
    budget: TimelineBudget = field(default_factory=TimelineBudget)
    step: int = 1
    events: list[TraceEvent] = field(default_factory=list)
    dropped_events: int = 0
    rows: list[dict[str, Any]] = field(default_factory=list)
    staleness: Counter[int | float] = field(default_factory=Counter)
    sent_nbytes: int = 0
    payload_nbytes: int = 0
    relay_nbytes: int = 0
    remote_nbytes: int = 0
    num_replaced: int = 0
    nbytes_before: int = 0  # bytes sent before the checkpoint that this run resumed from
    samples: int = 0  # samples that gradients were computed on
    has_several_blocks: bool = False
    num_awaited: int = 0
    has_skipped_workers: bool = False
    work: dict[int, tuple[int, int]] = field(default_factory=dict)
    has_postprocessed: bool = False

    def __post_init__(self) -> None:
        self._senders: set[int] = set()  # the awaited workers whose messages the current step has received
        self._seconds = [0.0] * len(ACTIVITIES)
        self._active = [0] * len(ACTIVITIES)
        self._current = _IDLE
        self._charged_until = self.clock()
        self._values: dict[str, Any] = {}
        self._at_step_start = self._seconds[:]
        self._samples_in_rows = 0
        self._open_samples = 0  # those of a gradient in several kernels, until it is finished
        self._share_left = 0.0
        self._recent = RecentEvents[TraceEvent]()
        self.num_released = 0
        self.stored = RowLink()
        self._num_reported = 0  # rows already returned by `new_rows`, including released ones

    def _charge_elapsed(self) -> None:
        """Charge the time since the last change to the activity that takes precedence; idle time is waiting."""
        now = self.clock()
        self._seconds[self._current] += now - self._charged_until
        self._charged_until = now

    def enter(self, activity: Activity) -> None:
        """Begin an activity; activities nest and overlap."""
        index = _ACTIVITY_INDEX[activity]
        self._active[index] += 1
        if index < self._current:
            self._charge_elapsed()
            self._current = index

    def leave(self, activity: Activity) -> None:
        """End an activity."""
        index = _ACTIVITY_INDEX[activity]
        active = self._active
        active[index] -= 1
        if index == self._current and not active[index]:
            self._charge_elapsed()
            while index < _IDLE and not active[index]:
                index += 1
            self._current = index

    def leave_several(self, num: int) -> None:
        """End `num` transfers."""
        for _ in range(num):
            self.leave("transfer")

    @property
    def is_at_rest(self) -> bool:
        """Whether the present time counts as waiting."""
        return self._current == _IDLE

    @property
    def is_only_waiting(self) -> bool:
        """Whether waiting has been entered, and is the only current activity."""
        return self.is_at_rest and self._active[_IDLE] > 0

    @property
    def has_timeline(self) -> bool:
        """Whether the current step is among the first ones, which are all on the timeline."""
        return self.max_events > 0 and self.step <= self.budget.last_step

    @property
    def waited(self) -> float:
        """The time that has counted as waiting so far [s]."""
        self._charge_elapsed()
        return self._seconds[_IDLE]

    def charge_wait(self, activity: Activity, seconds: float) -> None:
        """Charge time that was counted as waiting to another activity."""
        self._seconds[_ACTIVITY_INDEX[activity]] += seconds
        self._seconds[_IDLE] -= seconds

    @contextmanager
    def during(self, activity: Activity) -> Iterator[None]:
        """Keep an activity active for the duration of a block."""
        self.enter(activity)
        try:
            yield
        finally:
            self.leave(activity)

    def add_event(
        self, kind: str, name: str, start: float, *, end: float | None = None, peer: int = -1, nbytes: int = 0
    ) -> None:
        """Record an event; `end` defaults to now."""
        if not self.max_events:
            return
        is_kept = self.step <= self.budget.last_step or kind == "fault"
        if len(self.events) < self.max_events and (is_kept or self.budget.has_faults):
            fields = kind, name, start, self.clock() if end is None else end, self.step, peer, nbytes
            event = tuple.__new__(TraceEvent, fields)  # faster than the named tuple's constructor
            if is_kept:
                self.events.append(event)
                self.budget.num_events += 1
                return
            if len(self._recent.current) < self.max_events:
                self._recent.current.append(event)
        else:
            self.budget.is_overrun |= is_kept
        self.dropped_events += 1

    def add_random_delay(self, tag: str, seconds: float, peer: int) -> None:
        """Record that jitter or loss holds back a message from now on."""
        self.add_event("delay", delay_name(tag, RANDOM_DELAYS), self.clock(), end=self.clock() + seconds, peer=peer)

    def count_sent(self, nbytes: int, payload_nbytes: int, *, copies: int = 0) -> None:
        """Count the bytes that this rank sends: whole frames, their tensors, and the copies that the network makes."""
        self.sent_nbytes += nbytes
        self.payload_nbytes += payload_nbytes
        if copies:
            self.relay_nbytes += nbytes * copies

    def note_sender(self, src: int) -> None:
        """Record that the program has received a message from a rank."""
        if src < self.num_awaited:
            self._senders.add(src)

    def count_kernel(self, kernel: Kernel, arguments: tuple[Any, ...]) -> None:
        """Record a finished kernel; the samples of a gradient in several kernels count at the last kernel."""
        self.has_postprocessed |= kernel.is_postprocessing
        if kernel.rows is None:
            return
        if not kernel.continues:
            self._open_samples = int(kernel.rows(*arguments))
            self._share_left = 1.0
            self.has_several_blocks |= kernel.is_mapped and len(arguments[0]) > 1
        self._share_left -= 1.0 if kernel.share is None else kernel.share(*arguments)
        if self._share_left < _SHARE_TOLERANCE:
            self._count_open_samples()

    def count_work(self, worker: int, received: int, used: int) -> None:
        """Add to the work that this server has received from a worker, and to the used part."""
        received_before, used_before = self.work.get(worker, (0, 0))
        self.work[worker] = received_before + received, used_before + used

    def drop_samples(self) -> None:
        """Forget the samples that no row has yet."""
        self.samples = self._samples_in_rows
        self._open_samples = 0

    def _count_open_samples(self) -> None:
        self.samples += self._open_samples
        self._open_samples = 0

    def record(self, values: dict[str, Any]) -> None:
        """Add named values to the row of the current step; see `recorded_columns`."""
        self._values.update(recorded_columns(self.rank, values))

    def record_columns(self, columns: Mapping[str, Any]) -> None:
        """Add values to the row of the current step, under exactly these names."""
        self._values.update(columns)

    def moment(self) -> RankLogSnapshot:
        """Return a snapshot of the counters."""
        self._charge_elapsed()
        return RankLogSnapshot(self._charged_until, self.sent_nbytes, self._seconds[:], self.samples)

    def begin_step(self) -> None:
        """Begin the current step now; the time before counts only in the rank's totals."""
        self._at_step_start = self.moment().seconds

    def close_step(self, step: int, moment: RankLogSnapshot | None = None) -> dict[str, Any]:
        """End the current step, now or at an earlier `moment` within the step, and return the step's row."""
        if self._open_samples:  # the shares of a user's kernels need not add up to 1
            self._count_open_samples()
        end = moment or self.moment()
        seconds = list(map(operator.sub, end.seconds, self._at_step_start))
        samples, self._samples_in_rows = end.samples - self._samples_in_rows, end.samples
        row = step_row(StepMeasurements(self.rank, step, end.time, end.sent_nbytes, seconds, samples))
        row.update(self._values)
        self.staleness[row["staleness"]] += 1
        if not self.keeps_rows and self.rows and self.rows[-1]["step"] < step:
            self.rows.pop()
        self.rows.append(row)
        self._values = {}
        self._at_step_start = end.seconds
        if self._senders:
            self.has_skipped_workers |= len(self._senders) < self.num_awaited
            self._senders.clear()
        self.step = step + 1
        if self.max_events:
            self.budget.end_step(self.rank, step, self.clock())
            self._keep_events_near_fault()
        return row

    def _keep_events_near_fault(self) -> None:
        if self.budget.has_faults:
            kept = self._recent.end_step(self.clock(), self.budget.fault_time)
            self.events += kept
            self.dropped_events -= len(kept)
            self.budget.num_events += len(kept)

    def mark(self) -> RewindPoint:
        """Return the end of the last step, for `rewind`."""
        return RewindPoint(self._samples_in_rows, self._at_step_start, self.rows[-1] if self.rows else None)

    def counts(self) -> StepTotals:
        """Return the counts so far."""
        return StepTotals(self.sent_nbytes, self.payload_nbytes, self.relay_nbytes, self.samples, self.moment().seconds)

    def add_steps(self, num: int, counts: StepTotals, rows: Sequence[dict[str, Any]]) -> None:
        """Record the steps skipped since the last ended step, given the total counts and the rows to keep."""
        self._charge_elapsed()
        self._seconds = list(map(operator.add, self._at_step_start, counts.seconds))
        self._at_step_start = self._seconds[:]
        self.count_sent(counts.sent_nbytes, counts.payload_nbytes)
        self.relay_nbytes += counts.relay_nbytes
        self.samples = self._samples_in_rows = self.samples + counts.samples
        self.staleness[rows[-1]["staleness"]] += num
        self.rows[len(self.rows) if self.keeps_rows else -1 :] = rows

    def rewind(self, step: int, mark: RewindPoint) -> None:
        """Drop the steps after `step`, which ended at the given point; the dropped time goes to the next row."""
        while self.rows and self.rows[-1]["step"] > step:
            self.staleness -= Counter([self.rows.pop()["staleness"]])
        if mark.row is not None and mark.row["step"] <= step and not (self.rows and self.rows[-1] is mark.row):
            self.rows.append(mark.row)
        self.samples = self._samples_in_rows = mark.samples
        self.step = step + 1
        self._values = {}
        self._at_step_start = list(mark.seconds)
        self.budget.rewind()
        self._senders.clear()

    @property
    def num_rows(self) -> int:
        """The number of rows, including released ones."""
        return self.num_released + len(self.rows)

    def release_rows(self, num: int) -> None:
        """Forget the `num` oldest rows; a reference to the earlier `rows` list stays complete."""
        self.rows = self.rows[num:]
        self.num_released += num

    def release_stored(self, link: RowLink) -> None:
        """Forget the rows that are in the run's file of rows, except the last row."""
        self.release_rows(min(link.num_rows, self.num_rows - 1) - self.num_released)
        self.stored = link._replace(num_rows=self.num_released)

    def as_saved(self) -> RankLog:
        """Return the log that a real rank's checkpoints get."""
        return self

    def snapshot(self, read: Callable[[Any], Any]) -> dict[str, Any]:
        """Return the `counters`, the last row, and the number of rows, for which the coordinator puts in a link."""
        return {**self.counters(), "rows": plain_rows(self.rows[-1:], read), "num_rows": self.num_rows}

    def counters(self) -> dict[str, Any]:
        """Return the state needed to resume this log in another process, without rows and events; see `restore`."""
        return {
            "step": self.step,
            "staleness": dict(self.staleness),
            "seconds": self._seconds[:],
            **({"work": dict(self.work)} if self.work else {}),
            **({"has_postprocessed": True} if self.has_postprocessed else {}),
            **{name: getattr(self, name) for name in _SAVED_COUNTERS},
        }

    def restore(self, snapshot: dict[str, Any]) -> None:
        """Resume from another process's `counters` and rows (see `RowSeries.state_until`), which are not sent again."""
        self.step, self.rows = snapshot["step"], snapshot["rows"]
        self.stored = RowLink(*snapshot.get(LINK_KEY, ()))
        self.num_released = self.stored.num_rows
        self._num_reported = self.num_rows
        self.staleness = Counter(snapshot["staleness"])
        self.work = dict(snapshot.get("work", {}))
        self.has_postprocessed = snapshot.get("has_postprocessed", False)
        self._seconds, self._at_step_start = snapshot["seconds"][:], snapshot["seconds"][:]
        for name in _SAVED_COUNTERS:
            setattr(self, name, snapshot[name])
        self._samples_in_rows = self.samples
        self.nbytes_before = self.sent_nbytes
        # The clock will jump to the checkpoint's time or beyond, and only the part beyond it is a wait.
        self._charged_until = self.rows[-1]["time"] if self.rows else self.clock()

    @property
    def num_new_rows(self) -> int:
        """The number of rows that `new_rows` has yet to return."""
        return self.num_rows - self._num_reported if self.keeps_rows else 0

    def new_rows(self, at_most: int) -> list[dict[str, Any]]:
        """Return the rows of the steps that ended since the last call; none if only the last row is kept."""
        if not self.keeps_rows:
            return []
        start = self._num_reported - self.num_released
        rows = self.rows[start : start + at_most]
        self._num_reported += len(rows)
        return rows

    def report(self, read: Callable[[Any], Any], digest: str, unread: int) -> RankReport:
        """Return the log as plain data, using `read` to convert values to numbers; see `RankReport` for the rest."""
        self._charge_elapsed()
        self._keep_events_near_fault()
        return RankReport(
            rank=self.rank,
            rows=plain_rows(self.rows, read),
            events=self.events,
            dropped_events=self.dropped_events,
            seconds=dict(zip(ACTIVITIES, self._seconds, strict=True)),
            sent_nbytes=self.sent_nbytes,
            payload_nbytes=self.payload_nbytes,
            relay_nbytes=self.relay_nbytes,
            remote_nbytes=self.remote_nbytes,
            digest=digest,
            unread=unread,
            staleness=dict(self.staleness),
            num_replaced=self.num_replaced,
            samples=self._samples_in_rows,
            has_several_blocks=self.has_several_blocks,
            has_skipped_workers=self.has_skipped_workers,
            work=dict(self.work),
            has_postprocessed=self.has_postprocessed,
        )


def plain_rows(rows: Iterable[dict[str, Any]], read: Callable[[Any], Any]) -> list[dict[str, Any]]:
    """Return step rows with the recorded values converted to numbers by `read`."""
    return [
        row | {name: _to_number(value, read) for name, value in row.items() if type(value) not in _NUMBER_TYPES}
        for row in rows
    ]


def _to_number(value: Any, read: Callable[[Any], Any]) -> Any:
    """Convert a value to a Python number; return non-numbers unchanged."""
    number = read(value)
    return number.item() if hasattr(number, "item") else number


@dataclass
class RankReport:
    """One rank's final report, as plain data; fields as in `RankLog`.

    Attributes:
        digest: sha256 of the models this rank ended with.
        unread: the number of messages that arrived but were never received.
        staleness: the number of steps with each staleness, including steps whose rows are not kept.
        num_replaced: the number of non-finite updates that were replaced by zeros before encoding.
        control_nbytes: control traffic: heartbeats, barriers, results [byte].
        remote_nbytes: in real mode, the rank's messages, including copies, that went from one machine to another
            [byte].
        host: the name of the rank's machine, if there are several.
        samples: the number of samples that the rank computed gradients on in finished steps.
        has_several_blocks: whether the rank computed several blocks at once, as ranks do that share blocks with others.
        has_skipped_workers: whether the rank is a server in lock step that ended a step with messages of only some
            workers.
        work: for each worker, the work that this server has received and used; see `Node.count_work`.
        has_postprocessed: whether a `Postprocessor` or a byzantine fault has had an update of the rank.
    """

    rank: int
    rows: Sequence[dict[str, Any]]
    events: list[TraceEvent]
    dropped_events: int
    seconds: dict[str, float]
    sent_nbytes: int
    payload_nbytes: int
    relay_nbytes: int
    digest: str
    unread: int
    staleness: dict[int | float, int] = field(default_factory=dict)
    num_replaced: int = 0
    control_nbytes: int = 0
    remote_nbytes: int = 0
    host: str = ""
    samples: int = 0
    has_several_blocks: bool = False
    has_skipped_workers: bool = False
    work: dict[int, tuple[int, int]] = field(default_factory=dict)
    has_postprocessed: bool = False

    def seconds_until(self, end: float) -> dict[str, float]:
        """Return `seconds` up to `end` [s]; a rank that worked for longer has all activities scaled down alike."""
        busy_seconds = math.fsum(self.seconds.values()) - self.seconds["wait"]
        own_end = max(busy_seconds, self.rows[-1]["time"] if self.rows else 0.0)
        share = end / own_end if own_end > end else 1.0
        busy = {name: share * seconds for name, seconds in self.seconds.items() if name != "wait"}
        return {**busy, "wait": max(0.0, end - math.fsum(busy.values()))}


class LinkReport(NamedTuple):
    """The statistics of one link of a simulated network.

    Attributes:
        name: the link's name.
        nbytes: the traffic carried, including headers that the network adds [byte].
        utilisation: the fraction of the capacity that was used over the whole run.
        queue_mean: the mean number of messages in transit or queued; None if the link has no queue.
        queue_max: the maximum of that number.
    """

    name: str
    nbytes: int
    utilisation: float
    queue_mean: float | None = None
    queue_max: int | None = None


class LinkBin(NamedTuple):
    """The statistics of one simulated link in one time interval.

    Attributes:
        start: the start of the interval [s].
        end: the end of the interval [s].
        name: the link's name.
        nbytes: the traffic carried in the interval [byte]; the bins sum to the link's total.
        utilisation: the fraction of the capacity that was used in the interval.
    """

    start: float
    end: float
    name: str
    nbytes: int
    utilisation: float


@dataclass
class Outcome:
    """The result of a driver: all data of a run, not yet written to a folder.

    Attributes:
        time: virtual or wall seconds from the start of training to the final model, pauses left out.
        reports: one per rank that could report.
        evals: rows with `time`, `step`, `model` and the results of the task's `evaluate`.
        models: the final parameters as pytrees of numpy arrays; empty if there are none.
        error: why the run failed, or None.
        links: one per link of the simulated network, in link order.
        link_bins: the link statistics over time, bin by bin.
        network_events: the network's events in a simulation.
        dropped_network_events: the number of further network events, beyond the limit.
        timeline_end: the time up to which a default timeline lacks no step [s]; None for any other timeline.
        engine: the engine that simulated the run; None for a real run.
        ways: the names of the fast paths that the simulation used besides plain events.
        warnings: messages for the user, one line each.
        machines: the machine of each rank of a real run.
        devices: the device that each rank computed on, such as `cpu` or `gpu 0 (NVIDIA A100)`; one for a simulation.
        is_exact: whether identical computations gave identical bits on all ranks.
        drift: in a simulation, the largest difference between replicas, relative to the largest parameter.
        lost_rows: the step rows received from ranks that were lost before their final report.
        lost_nbytes: the bytes that the lost ranks had sent by then, by rank.
        lost_samples: the samples of lost ranks that no row has.
        values_from: the name of the run whose values were reused, if only the clock was simulated.
        membership: the views of a run whose workers may leave and join.
        personal: the workers' local parameters that belong to `models`, as numpy arrays.
        restarts: the restarts of a simulation that could restart from checkpoints; otherwise None.
        calm: the same steps without faults or the time for checkpoints, if simulated.
        lost_control_nbytes: the control traffic of a real run's earlier attempts [byte].
        relay: the machine of a real run's relay; None without a relay.
        downtimes: the absences of lost ranks; superseded by `membership`, if present.
        earlier_rows: for each process of earlier attempts that this attempt has not continued, the rows up to the
            checkpoint.
        triggered_faults: the indices of the faults with `at_step` that have happened; None if none was injected.
    """

    time: float
    reports: list[RankReport]
    evals: Sequence[dict[str, Any]]
    models: list[Any]
    error: RunError | None = None
    links: list[LinkReport] = field(default_factory=list)
    link_bins: list[LinkBin] = field(default_factory=list)
    network_events: list[TraceEvent] = field(default_factory=list)
    dropped_network_events: int = field(default=0, kw_only=True)
    timeline_end: float | None = field(default=None, kw_only=True)
    engine: EngineName | None = None
    ways: list[str] = field(default_factory=list)
    warnings: list[Diagnostic] = field(default_factory=list)
    machines: list[str] = field(default_factory=list)
    is_exact: bool = True
    lost_rows: Sequence[dict[str, Any]] = field(default_factory=list)
    lost_nbytes: dict[int, int] = field(default_factory=dict)
    devices: list[str] = field(default_factory=list)
    values_from: str = ""
    membership: ViewHistory | None = None
    personal: PersonalParams = field(default_factory=dict)
    restarts: list[RestartRecord] | None = None
    calm: Outcome | None = None
    drift: float = 0.0
    lost_samples: int = 0
    lost_control_nbytes: int = 0
    relay: str | None = None
    downtimes: list[WorkerDowntime] = field(default_factory=list)
    earlier_rows: Sequence[Sequence[dict[str, Any]]] = ()
    triggered_faults: frozenset[int] | None = None

    @property
    def rows(self) -> Sequence[dict[str, Any]]:
        """The rows of all steps that are known, except `earlier_rows`; a long run's rows are read from disk."""
        return chain_rows([*(report.rows for report in self.reports), self.lost_rows])

    def note_unfinished_pause(self) -> None:
        """Count and report the pause of an elastic run, if `max_time` has ended the run in it."""
        if self.membership is not None and self.membership.out_of_time_at is not None:
            self.time = self.membership.out_of_time_at
            text = "max_time has passed while the run waited for workers, so it ends with the step before that pause"
            self.warnings.append(Diagnostic("out-of-time", text))


class ProgressCallback(Protocol):
    """A callback for the progress of a run."""

    def __call__(self, time: float, step: int, last_step: float, loss: float | None, nbytes: int) -> None:
        """Report that the first counting rank finished `step` of `last_step` at `time` [s].

        `last_step` is infinite if unknown; `loss` is the latest loss of rank 0, or None; `nbytes` is the total that all
        ranks have sent so far [byte].
        """


@runtime_checkable
class StatusWatcher(ProgressCallback, Protocol):
    """A `ProgressCallback` that also receives the run's status about once a second."""

    def note(self, state: Mapping[str, Any]) -> None:
        """Receive the current content of `live/status.json`."""


class PartialResults(Protocol):
    """The partial results that a driver provides during a run."""

    def state(self) -> dict[str, Any]:
        """Return the progress, with the keys of `summary.json`."""

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations whose models are available, computing any deferred ones."""

    def num_rows(self) -> int:
        """Return the number of new step rows since the last call of `rows`, computing the needed values."""

    def rows(self, every: int) -> Iterable[dict[str, Any]]:
        """Return the new rows of one step in `every`; rows with deferred values are returned by a later call."""


class RunJournal(Protocol):
    """The writer of a run's progress, partial results and checkpoints."""

    @property
    def run_folder(self) -> Path:
        """The run folder."""

    @property
    def row_file(self) -> RowFile:
        """The file of rows that the run's checkpoints refer to."""

    @property
    def scratch_folder(self) -> Path:
        """A folder for files that are not needed once the run has its results."""

    def enter_stage(self, stage: str) -> None:
        """Record the run's current stage."""

    @property
    def is_due(self) -> bool:
        """Whether a write is due; cheap to check."""

    def write(self, findings: PartialResults) -> None:
        """Write the results that are new since the last call."""

    def save(self, state: RunState) -> None:
        """Save a checkpoint from which the run can resume."""

    def keep_best(self, best: BestEvaluation, params: Params) -> None:
        """Save a model if it is the best one so far."""

    def discard_results(self) -> None:
        """Discard all results because the run restarts from the beginning."""
