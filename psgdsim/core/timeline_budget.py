"""Which steps of a simulation are on its default timeline: the first rounds, and the steps around faults."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

TIMELINE_EVENTS: Final = 20_000
"""The budget of events for the first rounds; the steps around faults get as many again."""

EXPLAINED_EVENTS: Final = 500_000
"""The budget of a timeline that is only explained, and never written."""

MAX_OVERDRAFT: Final = 10
"""A round is completed unless that takes this multiple of the budget."""

_Event = TypeVar("_Event")


@dataclass
class TimelineBudget:
    """The state that the logs of all ranks share; the defaults keep everything.

    The budget counts events as they happen, so a run that is extended or resumed makes the same choices again.

    Attributes:
        max_events: the budget.
        last_step: the last of the first steps, which all ranks record.
        period: the steps of a round; None if the ranks have no steps in common, and so all stop at the same time.
        counting_ranks: the ranks with whose steps the first rounds may end.
        has_faults: whether faults may occur.
        num_events: the number of events that are kept.
        complete_until: the time up to which no event is missing [s].
        fault_time: when the last fault whose steps are kept has begun or ended [s].
        is_overrun: whether a rank has had no room for an event of the first rounds.
    """

    max_events: float = math.inf
    last_step: float = math.inf
    period: int | None = 1
    counting_ranks: range = range(0)
    has_faults: bool = False
    num_events: int = 0
    complete_until: float = 0.0
    fault_time: float = -math.inf
    is_overrun: bool = False
    _latest_step: int = 0
    _num_first_events: int = 0

    def end_step(self, rank: int, step: int, now: float) -> None:
        """Record that a rank ends a step at a time [s], and decide whether the first rounds end with it."""
        if step > self.last_step:
            return
        if not self.is_overrun:
            self.complete_until = max(self.complete_until, now)
        self._num_first_events = self.num_events
        self._latest_step = max(self._latest_step, step)
        ends_round = rank in self.counting_ranks and self._latest_step % (self.period or 1) == 0
        is_spent = self.num_events >= self.max_events * (1 if ends_round else MAX_OVERDRAFT)
        if is_spent or step == self.last_step:
            self.last_step = self._latest_step if self.period else 0

    @property
    def timeline_end(self) -> float | None:
        """The value of `Outcome.timeline_end`."""
        return self.complete_until if self.max_events < math.inf else None

    def rewind(self) -> None:
        """Keep a restart from recording the first steps again after a gap."""
        if self._latest_step >= self.last_step:
            self.last_step = 0

    def note_fault(self, now: float) -> None:
        """Keep the steps around a time [s], if the budget allows."""
        if self.num_events < self._num_first_events + self.max_events:
            self.fault_time = now


class RecentEvents(Generic[_Event]):
    """The events of the current step and of the one before, which are kept only if a fault comes."""

    def __init__(self) -> None:
        self.current: list[_Event] = []
        self._previous: list[_Event] = []
        self._starts = (0.0, 0.0)

    def end_step(self, now: float, fault_time: float) -> list[_Event]:
        """End a step at a time [s]; return the events of both steps if a fault has come in either."""
        kept = []
        if fault_time >= self._starts[0]:
            kept = self._previous + self.current
            self.current = []
        self._previous = self.current
        self.current = []
        self._starts = self._starts[1], now
        return kept
