"""Functions computed by another library on plain buffers, which lets a driver use other processes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from psgdsim.base.lazy import np

PROCESSES_VARIABLE: Final = "PSGDSIM_TORCH_PROCESSES"
"""Names the environment variable with the most processes that compute a simulation's PyTorch model."""

_IS_ONLY_CHECKING: Final = ContextVar("is_only_checking", default=False)

StartProcess = Callable[[int, Sequence[int]], Any]
"""Starts the numbered process, which receives calls through the given files; returns the `Popen`."""


class HostCall(NamedTuple):
    """One call of a function that reads named input arrays and fills named output arrays.

    The function may change writable inputs, and replaces an output that is None with an array of any size. `worker` is
    the rank whose round the call computes.
    """

    function: str
    inputs: dict[str, Any]
    outputs: dict[str, Any]
    worker: int | None = None


class HostCallDispatcher(Protocol):
    """A driver's way to dispatch the calls of a `HostExecutor`, which documents the methods."""

    def run(self, calls: Sequence[HostCall]) -> None: ...  # noqa: D102

    def begin(self, call: HostCall) -> None: ...  # noqa: D102

    def end(self, call: HostCall) -> HostCall: ...  # noqa: D102


@dataclass(eq=False)
class HostExecutor:
    """The executor of a model's functions outside jax, in this process or through a dispatcher.

    Args:
        compute: makes a call in this process; callable from any thread, and calls are serialized.
        device: the name of the device that computes.
        num_threads: the number of cores that one call uses.
        can_fork: whether a forked copy of this process gives the same results.
        evaluation_rows: the most samples whose outputs one call computes.
        start_process: set if this process cannot fork, but other processes can build the model: `(number, files) ->
            process`.
        elsewhere: set by a driver, to run the calls elsewhere, such as in other processes.
    """

    compute: Callable[[HostCall], None]
    device: str = "cpu"
    num_threads: int = 1
    can_fork: bool = False
    evaluation_rows: int = 1
    start_process: StartProcess | None = None
    elsewhere: HostCallDispatcher | None = None

    def run(self, calls: Sequence[HostCall]) -> None:
        """Make calls that do not depend on each other, and return when all have ended."""
        if self.elsewhere is not None:
            self.elsewhere.run(calls)
            return
        for call in calls:
            self.compute(call)

    def begin(self, call: HostCall) -> None:
        """Announce the next call of a worker, which a driver may then run in the background."""
        if self.elsewhere is not None:
            self.elsewhere.begin(call)

    def end(self, call: HostCall) -> dict[str, Any]:
        """Return the outputs of a worker's call, which `begin` may have announced."""
        if self.elsewhere is not None:
            return self.elsewhere.end(call).outputs
        self.compute(call)
        return call.outputs


@contextlib.contextmanager
def only_checking(*, is_on: bool = True) -> Iterator[None]:
    """Within a block, build models on the CPU for shapes and checks only; other processes do the training."""
    token = _IS_ONLY_CHECKING.set(is_on)
    try:
        yield
    finally:
        _IS_ONLY_CHECKING.reset(token)


def is_only_checking() -> bool:
    """Return whether this context is within `only_checking`."""
    return _IS_ONLY_CHECKING.get()


def read_only(array: Any) -> Any:
    """Return an array as an input that a call does not change."""
    view = np.asarray(array).view()
    view.flags.writeable = False
    return view
