"""Compute the gradients of different ranks at the same time, on different cores or devices.

A compiled function returns before its result is computed, so the simulation runs ahead of the arithmetic. jax's CPU
backend runs the calls of one thread in order, and calls of different threads as soon as the inputs are ready. Each
gradient is therefore started from another thread, which returns at once. The compiled function is the same, and so are
the bits. With several devices, each rank computes on one device instead.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from psgdsim.base.lazy import jax
from psgdsim.base.system.budget import core_budget, memory_budget
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla import jaxprs
from psgdsim.base.xla.jit import device_name
from psgdsim.core.node import Kernel
from psgdsim.sim.values import ValueBackend, unwrap
from psgdsim.sim.values.eager import EagerBackend
from psgdsim.sim.values.fork_pool import has_thread_local_config
from psgdsim.sim.values.handles import Arguments, Leaf
from psgdsim.sim.values.tracing import results_nbytes

if TYPE_CHECKING:
    from jax import Device
    from jax.extend.core import JaxprEqn

MIN_PARALLEL_VALUES: Final = 50_000
"""With fewer values in the arguments, a gradient takes less time than the simulation's overhead per call."""

MEMORY_SHARE: Final = 0.5
"""The share of the machine's memory for the gradients in progress, by an estimate that is several times too high."""


class ParallelBackend(EagerBackend):
    """The event-driven engine's backend that computes the ranks' gradients in parallel.

    Attributes:
        devices: the devices, assigned to ranks round-robin; empty unless there are several and a gradient is worth
            moving.
        is_parallel: whether a gradient has been found worth a thread or a device.
    """

    def __init__(self) -> None:
        super().__init__()
        self._dispatchers: dict[int, Kernel] = {}
        self._originals: list[Kernel] = []  # kept alive so that their ids are not reused
        self._num_ranks = 0
        self.devices: list[Device] = []
        self.is_parallel = False

    def for_rank(self, rank: int) -> ValueBackend:
        """Return the backend that one rank uses."""
        self._num_ranks = max(self._num_ranks, rank + 1)
        if len(_same_kind_devices()) > 1:
            return _DeviceBackend(self, rank)
        return self

    @property
    def device_names(self) -> list[str]:
        """The names of the devices that ranks have been spread over."""
        return [device_name(device) for device in self.devices[: self._num_ranks]]

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Return the result of a kernel, a pytree of handles."""
        if kernel.kind != "gradient" or kernel.is_pure is False:
            return super().call(kernel, arguments)
        if id(kernel) not in self._dispatchers:
            self._originals.append(kernel)
            self._dispatchers[id(kernel)] = self._choose_dispatcher(kernel, arguments)
        return super().call(self._dispatchers[id(kernel)], arguments)

    def _choose_dispatcher(self, kernel: Kernel, arguments: Arguments) -> Kernel:
        """Decide how a gradient's calls are started, by the arguments of the first."""
        is_large = sum(_num_elements(leaf) for leaf in jax.tree.leaves(arguments)) >= MIN_PARALLEL_VALUES
        if is_large and not self.devices:
            devices = _same_kind_devices()
            if len(devices) > 1 and _pure_equations(kernel.function, unwrap(arguments)) is not None:
                self.devices = devices

        uses_threads = is_large and not self.devices and jax.default_backend() == "cpu"
        if self.devices or (uses_threads and core_budget() > 1):
            self.is_parallel = True
        return replace(kernel, function=ThreadDispatcher(kernel.function)) if uses_threads else kernel


class _DeviceBackend:
    """The backend of a rank that computes on its own device; jax moves the arguments to that device."""

    def __init__(self, values: ParallelBackend, rank: int) -> None:
        self._values = values
        self._rank = rank
        self.read = values.read

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        devices = self._values.devices
        place = self._rank % max(1, len(devices))
        device = devices[place] if place else None  # None selects the default device, which is the first
        with jax.default_device(device):
            return self._values.call(kernel, arguments)


def _same_kind_devices() -> list[Device]:
    """Return the devices of the default one's kind, which give the same bits; none if the user has chosen one."""
    if jax.config.jax_default_device is not None:  # type: ignore[attr-defined]
        return []
    devices = jax.local_devices()
    return [device for device in devices if device.device_kind == devices[0].device_kind]


class ThreadDispatcher:
    """A function that is called from several threads in turn while the previous result is still being computed."""

    def __init__(self, function: Callable[..., PyTree]) -> None:
        self._function = function
        self._threads: deque[ThreadPoolExecutor] | None = None
        self._latest: Array = None

    @property
    def is_busy(self) -> bool:
        """Whether the previous result is still being computed."""
        return self._latest is not None and not self._latest.is_ready()

    def __call__(self, *arguments: PyTree) -> PyTree:
        """Start the function, and return the result without waiting for the numbers."""
        is_busy = self.is_busy
        if is_busy and self._threads is None:
            self._threads = _start_threads(max_concurrent_calls(self._function, arguments))
        if is_busy and self._threads:
            self._threads.rotate()
            # This waits only for the dispatch; jax computes in the background.
            result = self._threads[0].submit(self._function, *arguments).result()
        else:
            result = self._function(*arguments)
        arrays = (leaf for leaf in jax.tree.leaves(result) if isinstance(leaf, jax.Array))
        self._latest = min(arrays, key=_num_elements, default=None)
        return result


def _start_threads(num: int) -> deque[ThreadPoolExecutor]:
    """Return `num` threads; none if `num` < 2 or if this thread has jax settings that new threads would lack."""
    if num < 2 or has_thread_local_config():
        return deque()
    return deque(ThreadPoolExecutor(1, "gradient") for _ in range(num))


def max_concurrent_calls(function: Callable[..., PyTree], arguments: Arguments) -> int:
    """Return how many calls the cores and the memory allow at once."""
    equations = _pure_equations(function, arguments)
    if equations is None:
        return 1
    nbytes = sum(map(results_nbytes, equations))
    return max(1, int(min(core_budget(), MEMORY_SHARE * memory_budget() / max(1, nbytes))))


def _pure_equations(function: Callable[..., PyTree], arguments: Arguments) -> list[JaxprEqn] | None:
    """Return a call's operations; None if the function is not traceable by jax or calls back into Python.

    Neither a PyTorch module nor a stream of data may be used by two threads.
    """
    try:
        traced = jax.make_jaxpr(lambda: function(*arguments))()
    except Exception:  # a real call reports any other error than one of tracing
        return None
    return None if jaxprs.has_effects(traced.jaxpr) else list(jaxprs.iter_equations(traced.jaxpr))


def _num_elements(leaf: Leaf) -> int:
    return math.prod(getattr(leaf, "shape", ()))
