"""Functions computed by another library on plain buffers, which lets a driver use other processes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, NoReturn, Protocol

from psgdsim.base.lazy import np

PROCESSES_VARIABLE: Final = "PSGDSIM_TORCH_PROCESSES"
"""Names the environment variable with the most processes that compute a simulation's PyTorch model."""

_IS_ONLY_CHECKING: Final = ContextVar("is_only_checking", default=False)

_COLLECTING: Final = ContextVar["PostponedCalls | None"]("collecting", default=None)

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

    def is_short(self, function: str) -> bool:
        """Return whether a function's calls have been too short to be worth another process."""

    def begin(self, call: HostCall) -> None: ...  # noqa: D102

    def end(self, call: HostCall) -> HostCall: ...  # noqa: D102


@dataclass(eq=False)
class HostExecutor:
    """The executor of a model's functions outside jax, in this process or through a dispatcher.

    Args:
        compute: `(*calls)` makes calls in this process; callable from any thread, and calls are serialized.
        device: the name of the device that computes.
        num_threads: the number of cores that one call uses.
        can_fork: whether a forked copy of this process gives the same results.
        evaluation_rows: the most samples whose outputs one call computes.
        can_stack: returns whether one call can compute the gradients of many ranks.
        start_process: set if this process cannot fork, but other processes can build the model: `(number, files) ->
            process`.
        elsewhere: set by a driver, to run the calls elsewhere, such as in other processes.
    """

    compute: Callable[..., None]
    device: str = "cpu"
    num_threads: int = 1
    can_fork: bool = False
    evaluation_rows: int = 1
    can_stack: Callable[[], bool] = lambda: False
    start_process: StartProcess | None = None
    elsewhere: HostCallDispatcher | None = None

    def run(self, calls: Sequence[HostCall]) -> None:
        """Make calls that do not depend on each other, and return when all have ended."""
        if self.elsewhere is not None:
            self.elsewhere.run(calls)
        elif calls:
            self.compute(*calls)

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


class PostponedCalls:
    """Calls of one function of a host, which are made together once an output is needed."""

    def __init__(self, host: HostExecutor | None = None, function: str = "") -> None:
        self.is_done = False
        self._host, self._function = host, function
        self._calls: list[HostCall] = []
        self._inputs: dict[int, tuple[Any, Any]] = {}  # by an array's id: the array, and its view
        self._error: BaseException | None = None

    def __len__(self) -> int:
        return len(self._calls)

    @property
    def are_short(self) -> bool:
        """Whether such calls gain more from being made together than from several processes."""
        dispatcher = None if self._host is None else self._host.elsewhere
        return dispatcher is not None and dispatcher.is_short(self._function)

    def still_open(self) -> PostponedCalls:
        """Return this object, or its successor if the calls have been made."""
        return PostponedCalls(self._host, self._function) if self.is_done or self._error else self

    @contextlib.contextmanager
    def collecting(self) -> Iterator[None]:
        """Within a block, let `collecting_calls` return this object; an error drops the block's calls."""
        token, num_before = _COLLECTING.set(self), len(self._calls)
        try:
            yield
        except BaseException:
            del self._calls[num_before:]
            raise
        finally:
            _COLLECTING.reset(token)

    def as_input(self, array: Any) -> Any:
        """Return `read_only(array)`, as the same object each time, by which the host sees what calls share."""
        if id(array) not in self._inputs:
            self._inputs[id(array)] = array, read_only(array)
        return self._inputs[id(array)][1]

    def add(self, host: HostExecutor, call: HostCall) -> dict[str, PostponedArray]:
        """Add a call, and return stand-ins for its outputs."""
        self._host, self._function = host, call.function
        self._calls.append(call)
        return {name: PostponedArray(array, self) for name, array in call.outputs.items()}

    def make(self) -> None:
        """Make the calls, unless that has been done; raise the error of any."""
        if self._error is not None:
            raise self._error
        if self.is_done or self._host is None:
            return
        calls, self._calls, self._inputs = self._calls, [], {}
        try:
            self._host.run(calls)
        except BaseException as error:
            self._error = error
            raise
        self.is_done = True


class PostponedArray:
    """An output of one of `PostponedCalls`. It is no array, so code that would compute with it fails."""

    __slots__ = ("_array", "calls", "dtype", "shape")

    def __init__(self, array: Any, calls: PostponedCalls) -> None:
        self._array, self.calls = read_only(array), calls
        self.shape, self.dtype = array.shape, array.dtype

    def wait(self) -> Any:
        """Return the array, once the calls have been made."""
        if not self.calls.is_done:
            self.calls.make()
        return self._array

    def __array__(self, *_: object, **__: object) -> NoReturn:
        raise TypeError("the call has not been made yet")


def collecting_calls() -> PostponedCalls | None:
    """Return the calls that a direct gradient joins instead of running at once, if a driver collects any."""
    return _COLLECTING.get()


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
