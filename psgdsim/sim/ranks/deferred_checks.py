"""Deferred validity checks of results, run once the values have been computed."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

import numpy as np

from psgdsim.core.node import Kernel
from psgdsim.core.trace import RankLog
from psgdsim.sim.values import Value
from psgdsim.sim.values.rows import StackedValue
from psgdsim.sim.values.shapes import BlankValue


class DeferredChecks:
    """The pending checks of a run, which trigger no computation before the run ends.

    Attributes:
        on_checked: called with each mark that is checked.
    """

    def __init__(self) -> None:
        self.on_checked: Callable[[Value], None] = lambda _: None
        self._pending: deque[tuple[Value, Callable[[Any], bool], RankLog]] = deque()

    def defer(self, kernel: Kernel, arguments: tuple[Any, ...], output: Any, log: RankLog) -> Any:
        """Return the result of a kernel whose output is `(result, mark)`; an earlier mark may raise an error."""
        assert kernel.judge is not None
        result, mark = output
        if isinstance(mark, BlankValue) or (type(mark) is StackedValue and mark.is_blank):
            return result
        self._pending.append((mark, kernel.judge(*arguments), log))
        while self._pending and self._pending[0][0].is_ready:
            self._check_oldest()
        return result

    def finish(self) -> None:
        """Run all pending checks; any check may raise an error."""
        while self._pending:
            self._check_oldest()

    def _check_oldest(self) -> None:
        mark, check, log = self._pending.popleft()
        if type(mark) is StackedValue:
            marks = mark.numbers
            is_replaced = {number: check(number) for number in set(marks.tolist())}
            by_rank: Any = np.array([is_replaced[number] for number in marks.tolist()], int)
            log.num_replaced = log.num_replaced + by_rank
        else:
            log.num_replaced += check(mark.numbers)
        self.on_checked(mark)
