"""The kernel call that all kinds of simulated nodes share."""

from __future__ import annotations

from typing import Any, Protocol

from psgdsim.core.node import Kernel
from psgdsim.core.trace import RankLog
from psgdsim.sim.ranks.deferred_checks import DeferredChecks
from psgdsim.sim.values import ValueBackend


class KernelContext(Protocol):
    """The parts of a run that a kernel's call reports to."""

    late_checks: DeferredChecks


def call_kernel(
    run: KernelContext, values: ValueBackend, kernel: Kernel, arguments: tuple[Any, ...], log: RankLog
) -> Any:
    """Return a kernel's result from a backend; `log` counts the updates that the kernel's `judge` replaces."""
    if kernel.forwards is not None:
        return tuple([arguments[place] for place in kernel.forwards])
    result = values.call(kernel, arguments)
    if kernel.judge is not None:
        return run.late_checks.defer(kernel, arguments, result, log)
    return result
