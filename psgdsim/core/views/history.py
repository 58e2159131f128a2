"""The views of a run, and the time spent on view changes."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate
from statistics import median
from typing import Any, Final, NamedTuple

from psgdsim.core.views.protocol import View

MAX_STEP_TIMES: Final = 50_000
"""The median time per step is taken over the latest commits, at most this many."""


@dataclass
class ViewChange:
    """The beginning of a view.

    Attributes:
        time: when training continued in the view [s].
        step: the step after which the view begins.
        members: the view's workers.
        is_repeat: whether the view's first step had been tried before.
        detect_s: the time that all remaining members had spent on that attempt, including the wait for a timeout [s].
        recover_s: the time from then until training continued: pauses and copies of the state [s].
        lost: the members of the previous view that were removed, even if back in this view.
    """

    time: float
    step: int
    members: tuple[int, ...]
    is_repeat: bool
    detect_s: float
    recover_s: float
    lost: tuple[int, ...] = ()


class MissedSteps(NamedTuple):
    """The steps that the lost workers `ranks` have missed together: after `before`, up to `last`."""

    before: int
    last: int
    is_back: bool
    ranks: tuple[int, ...]


@dataclass
class _CommittedSpan:
    """The committed steps of one view: after `before`, up to `last`."""

    before: int
    last: int
    members: tuple[int, ...]


class ViewHistory:
    """The views and commits of a run with `size` workers at most, from the end of `step` on.

    Attributes:
        changes: one for each view.
        members: the members at the end of the run, or now.
        step_seconds: the time per step of the same run without faults, if that has been simulated [s].
        end: the end of a run that is simulated, or ends in a pause [s]; otherwise that is taken to be the last commit.
        out_of_time_at: when `max_time` has ended the run during a pause [s], or None.
    """

    def __init__(self, size: int, step: int) -> None:
        self.changes: list[ViewChange] = []
        self.members: tuple[int, ...] = ()
        self.step_seconds: float | None = None
        self.end: float | None = None
        self.out_of_time_at: float | None = None
        self._size = size
        self._step = step
        self._first_step = step
        self._spans: list[_CommittedSpan] = []
        self._committed_at = 0.0
        self._stopped_at: float | None = None
        self._step_times: deque[float] = deque(maxlen=MAX_STEP_TIMES)

    @classmethod
    def resumed(cls, size: int, step: int, changes: Sequence[ViewChange], members: Sequence[int]) -> ViewHistory:
        """Return the history of a run that resumes after a step.

        Args:
            size: the most workers.
            step: the step of the checkpoint.
            changes: the views until then, as far as known.
            members: the workers in the checkpoint, which stand in for unknown views.
        """
        history = cls(size, 0)
        history.changes = list(changes)
        history.members = changes[-1].members if changes else ()
        history._step = step
        views = [(0, tuple(members)), *((change.step, change.members) for change in changes)]
        # A later view may begin at an earlier step, after a restart.
        ends = list(accumulate((change.step for change in reversed(changes)), min, initial=step))[::-1]
        history._spans = [
            _CommittedSpan(first, end, ranks) for (first, ranks), end in zip(views, ends, strict=True) if first < end
        ]
        return history

    def stop(self, now: float) -> None:
        """Record that all members wait for a new view."""
        self._stopped_at = now if self._stopped_at is None else self._stopped_at

    def end_pause(self, step: int, now: float) -> None:
        """Record that the run ends while its remaining members wait after a step."""
        self.out_of_time_at = self.end = now
        self.begin(View(0, self.members, step), [(None, now)], now)

    def begin(self, view: View, requests: Sequence[tuple[float | None, float]], now: float) -> None:
        """Record a new view, given each remaining member's time in a failed step and request time [s]."""
        stopped = now if self._stopped_at is None else self._stopped_at
        # Members that have asked may still wait for the timeout of a second silent one.
        detect = min((wasted or 0.0) + max(0.0, stopped - asked) for wasted, asked in requests)
        recover, is_repeat = now - stopped, any(wasted is not None for wasted, _ in requests)
        self.changes.append(ViewChange(now, view.step, view.members, is_repeat, detect, recover, self._lost_members()))
        self.members, self._stopped_at = view.members, now if view.copies else None

    def _lost_members(self) -> tuple[int, ...]:
        """Return the members of the latest view that have since been removed."""
        before = self.changes[-1].members if self.changes else ()
        return tuple(sorted(set(before).difference(self.members)))

    def commit(self, step: int, now: float) -> None:
        """Record a committed step, or the end of the copies with which a view begins."""
        change, num = self.changes[-1], step - self._step
        if self._stopped_at is not None:
            change.recover_s += now - self._stopped_at
            change.time, self._stopped_at = now, None
        elif num and self._step >= change.step:
            self._step_times.append((now - max(self._committed_at, change.time)) / num)
        if self._spans and self._spans[-1].members is change.members:
            self._spans[-1].last = step
        else:
            self._spans.append(_CommittedSpan(self._step, step, change.members))
        self._step, self._committed_at = step, now

    def rewind(self, step: int, now: float) -> None:
        """Record that all members are lost, along with the steps after a checkpoint."""
        begun = (span for span in self._spans if span.before < step)
        self._spans = [_CommittedSpan(span.before, min(span.last, step), span.members) for span in begun]
        lost = self._lost_members()
        self._step, self.members = min(self._step, step), ()
        if self.changes and self.changes[-1].members:
            waited = 0.0 if self._stopped_at is None else now - self._stopped_at
            self.changes.append(ViewChange(now, step, (), is_repeat=False, detect_s=0.0, recover_s=waited, lost=lost))
            self._stopped_at = None
        self.stop(now)

    @property
    def num_steps(self) -> int:
        """The steps up to the last commit."""
        return self._step - self._first_step

    @property
    def last_commit(self) -> int:
        """The last step that was committed."""
        return self._step

    def gaps(self) -> list[MissedSteps]:
        """Return the absences of former members in order; steps that a restart has undone do not count."""
        # A later view may begin at an earlier step, after a restart.
        starts = list(accumulate((change.step for change in reversed(self.changes)), min, initial=self._step))
        groups = defaultdict[tuple[int, int, bool], set[int]](set)
        lost_after: dict[int, int] = {}
        members: set[int] = set()
        for change, step in zip(self.changes, reversed(starts), strict=False):
            for rank in change.lost:
                lost_after.setdefault(rank, step)
            if not change.members:  # a restart, which the survivors take part in
                continue
            former, members = members, set(change.members)
            for rank in former - members:
                lost_after.setdefault(rank, step)
            for rank in members.intersection(lost_after):
                groups[lost_after.pop(rank), step, True].add(rank)
        for rank in {*lost_after, *self._lost_members()}:
            groups[lost_after.get(rank, self._step), self._step, False].add(rank)
        return sorted(MissedSteps(*span, tuple(sorted(ranks))) for span, ranks in groups.items())

    def samples(self, rows: Sequence[int]) -> int:
        """Return the samples in committed steps, given each worker's samples per step."""
        return sum((span.last - span.before) * sum(rows[rank] for rank in span.members) for span in self._spans)

    def efficiency(self, rows: Sequence[int]) -> float | None:
        """Return the committed samples per second, relative to the run without faults; None if unknown.

        Unless that run was simulated, the fault-free time per step is taken to be the median between two commits of one
        view.
        """
        step_time = self.step_seconds or (median(self._step_times) if self._step_times else 0.0)
        seconds = (self.end or self._committed_at) - (
            self.changes[0].time if self._first_step and self.changes else 0.0
        )
        return self.samples(rows) / sum(rows) * step_time / seconds if step_time and seconds > 0 else None

    def absences(self, end: float) -> Iterator[tuple[float, float, list[int]]]:
        """Yield the start [s], end [s] and missing ranks of each incomplete view, given the run's end [s]."""
        ends = [*(change.time for change in self.changes[1:]), end]
        for change, stop in zip(self.changes, ends, strict=False):
            if missing := sorted(set(range(self._size)).difference(change.members)):
                yield change.time, max(stop, change.time), missing

    def summary(self, rows: Sequence[int] | None = None) -> dict[str, Any]:
        """Return the `membership` entry of `summary.json`; by default for equal batches."""
        ones = [1] * self._size
        return {
            "steps_committed": self.num_steps,
            "steps_repeated": sum(change.is_repeat for change in self.changes),
            "mean_workers": self.samples(ones) / self.num_steps if self.num_steps else None,
            "detect_s": sum(change.detect_s for change in self.changes),
            "recover_s": sum(change.recover_s for change in self.changes),
            "efficiency": self.efficiency(rows or ones),
            "baseline": "simulated" if self.step_seconds else "estimated",
            "views": [dict(vars(change)) for change in self.changes],
        }
