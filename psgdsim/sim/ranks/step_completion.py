"""The moment at which all workers have ended a step, in a run whose workers do not wait for each other."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass


@dataclass
class _OpenStep:
    """The ranks that have yet to end a step, and when the last of the others has ended it [s]."""

    awaited: set[int]
    time: float


class StepCompletion:
    """Calls `on_complete(step, time)` for each watched step, in order, once no worker is missing from that step."""

    def __init__(self, on_complete: Callable[[int, float], object]) -> None:
        self._on_complete = on_complete
        self._open: dict[int, _OpenStep] = {}

    def is_open(self, step: int) -> bool:
        """Return whether some workers have ended a watched step, and others have not."""
        return step in self._open

    def watch(self, step: int, awaited: Iterable[int], now: float) -> None:
        """Begin to wait for the ranks that have not ended a step."""
        self._open[step] = _OpenStep(set(awaited), now)

    def record_end(self, rank: int, step: int, now: float) -> None:
        """Record that a rank has ended a watched step."""
        self._open[step].awaited.discard(rank)
        self._open[step].time = now
        if not self._open[step].awaited:
            self.complete_until(step)

    def record_loss(self, rank: int) -> None:
        """Stop waiting for a rank."""
        for open_step in self._open.values():
            open_step.awaited.discard(rank)
        self.complete_until(max((step for step, state in self._open.items() if not state.awaited), default=0))

    def complete_until(self, last: float) -> None:
        """Complete the watched steps up to `last` with the workers that have ended them."""
        for step in sorted(step for step in self._open if step <= last):
            self._on_complete(step, self._open.pop(step).time)
