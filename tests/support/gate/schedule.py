"""How the gate's order of tests is spread over the workers of pytest-xdist, and when a test is too late to start."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from typing import Any

from xdist.scheduler import LoadGroupScheduling

from gate.selection import REQUIRED

REAL = "real"
"""The name of the group of tests that start processes."""

ROUND_SECONDS = 150.0
"""The recorded time of a round. Within it, tests run file by file, not by their importance."""

SLOWDOWN = 2.0
"""How many times longer than recorded a test may take, on a busy machine with cold caches."""


def rounds(reasons: Mapping[str, str], seconds: Mapping[str, float]) -> dict[str, int]:
    """Return the round of each test of `selection.choose`: 0 if it is required. No later round mixes two reasons."""
    numbers = {}
    number, room, reason_of_round = 0, 0.0, ""
    for test, reason in reasons.items():
        is_round_over = room <= 0 or reason != reason_of_round
        if reason not in REQUIRED and is_round_over:
            number, room, reason_of_round = number + 1, ROUND_SECONDS, reason
        numbers[test] = number
        room -= seconds[test]
    return numbers


def place(number: int, name: str, seconds: float) -> tuple[int, bool, float]:
    """Return the key that puts the groups in order: round by round, and the longest first, so that all end together.

    The real group leads its round. The first group goes to the only worker that takes real ones, which would else wait.
    """
    return number, name != REAL, -seconds


def latest_start(deadline: float, seconds: float) -> float:
    """Return by when a test of some recorded duration must start [s since the epoch]."""
    return deadline - SLOWDOWN * seconds


def group_id(number: int, name: str) -> str:
    """Return what pytest-xdist calls a group of a round."""
    return f"{number}.{name}" if number else name


def _is_optional(group: str) -> bool:
    return group.partition(".")[0].isdecimal()


def next_group(groups: Iterable[str], *, takes_real: bool, is_spare: bool) -> str | None:
    """Return the first group that a worker may take; None if it is to end.

    A spare worker has no core of its own. With optional tests, it would only delay the required real runs.
    """
    allowed = (group for group in groups if takes_real or group.rpartition(".")[2] != REAL)
    return next((group for group in allowed if not (is_spare and _is_optional(group))), None)


class GateScheduling(LoadGroupScheduling):
    """Hands out the groups in their order, but the real groups of all rounds to one worker, which keeps them apart.

    After the deadline it drops the optional groups: the workers would need many seconds to postpone each test.
    """

    def _assign_work_unit(self, node: Any) -> None:
        if time.time() > self.config.getoption("gate_deadline"):
            for group in list(filter(_is_optional, self.workqueue)):
                del self.workqueue[group]
        active = [each for each in self.nodes if not each.shutting_down]
        takes_real = node is active[0]
        is_spare = not takes_real and len(active) > len(os.sched_getaffinity(0))
        if (group := next_group(self.workqueue, takes_real=takes_real, is_spare=is_spare)) is None:
            node.shutdown()
            return
        self.workqueue.move_to_end(group, last=False)
        super()._assign_work_unit(node)
