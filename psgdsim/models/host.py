"""Functions that another library computes on plain buffers, so that a driver may run them in other processes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

PROCESSES_VARIABLE: Final = "PSGDSIM_TORCH_PROCESSES"
"""Names the environment variable with the most processes that compute a simulation's PyTorch model."""


class Call(NamedTuple):
    """One call of a function, which reads some named arrays and fills others.

    It may change inputs that are writable.
    """

    function: str
    inputs: dict[str, Any]
    outputs: dict[str, Any]


@dataclass(eq=False)
class Host:
    """The functions of a model.

    Args:
        compute: makes a call in this process; any thread may use it, and calls take turns.
        device: the name of the device that computes.
        num_threads: the number of cores that one call uses.
        can_fork: whether a forked copy of this process gives the same results.
        elsewhere: set by a driver, to make calls in its own way.
    """

    compute: Callable[[Call], None]
    device: str = "cpu"
    num_threads: int = 1
    can_fork: bool = False
    elsewhere: Callable[[Sequence[Call]], None] | None = None

    def run(self, calls: Sequence[Call]) -> None:
        """Make calls that do not depend on each other, and return when all have ended."""
        if self.elsewhere is not None:
            self.elsewhere(calls)
            return
        for call in calls:
            self.compute(call)
