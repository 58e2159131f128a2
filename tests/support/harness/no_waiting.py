"""Run coroutines in a loop whose clock jumps to the next timer when nothing else is to do: minutes pass at once."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any


class Impatient(selectors.DefaultSelector):
    """Takes what there is, and otherwise only notes for how long it was to wait."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0

    def select(self, timeout: float | None = None) -> Any:
        events = super().select(0 if timeout else timeout)
        self.now += 0 if events else timeout or 0
        return events


class JumpingLoop(asyncio.SelectorEventLoop):
    """An event loop in which time passes only by waiting for it; not for work that threads or processes do."""

    def __init__(self) -> None:
        self._impatient = Impatient()
        super().__init__(self._impatient)

    def time(self) -> float:
        return self._impatient.now


def run(main: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine to its end."""
    with asyncio.Runner(loop_factory=JumpingLoop) as runner:
        return runner.run(main)
