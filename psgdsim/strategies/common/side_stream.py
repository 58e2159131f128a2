"""Kernels of a background job that do not wait for the gradient, as on a second stream of a GPU.

Otherwise each of them would wait for a whole layer or step, and a chain of short kernels would hardly overlap at all.
"""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Any, Final

from psgdsim.core.codec_times import CountedAs
from psgdsim.core.node import Kernel, Node
from psgdsim.core.wrapped_node import WrappedNode

MAX_KERNELS: Final = 4096


class SideStream(WrappedNode):
    """A node whose kernels run at once between `fork` and `join`; the simulated time of codecs passes in `join`."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._is_forked = False
        self._owed: list[tuple[Kernel, tuple[Any, ...]]] = []

    def fork(self) -> None:
        """Run further kernels concurrently with the rank's other kernels."""
        self._is_forked = True

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Run a kernel."""
        if not self._is_forked:
            return await self._node.compute(kernel, *arguments)
        if kernel.kind == "codec":
            self._owed.append((kernel, arguments))
        return await self._node.compute(_concurrent(kernel), *arguments)

    async def join(self) -> None:
        """Occupy the device for the time of the codecs since `fork`."""
        self._is_forked = False
        while self._owed:
            kernel, arguments = self._owed.pop(0)
            await self._node.compute(_time_of(kernel), *arguments)


@functools.lru_cache(MAX_KERNELS)
def _concurrent(kernel: Kernel) -> Kernel:
    return replace(kernel, is_concurrent=True)


@functools.lru_cache(MAX_KERNELS)
def _time_of(kernel: Kernel) -> Kernel:
    """Return a kernel that takes the arguments and the time of a codec's kernel, and computes nothing."""
    given = kernel.function if isinstance(kernel.function, CountedAs) else CountedAs(kernel.function, kernel.function)

    def counted(*arguments: Any) -> Any:
        result = given.counted(*arguments)
        return result if kernel.judge is None else result[0]

    function = CountedAs(_first, counted, given.first)
    return Kernel(kernel.name, function, "codec", forwards=(0,), on_host=_first, timed=kernel.timed)


def _first(*arguments: Any) -> tuple[Any, ...]:
    return arguments[:1]
