"""The simulated duration of kernels on one rank."""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

from psgdsim.base import rng
from psgdsim.base.arrays.trees import tree_nbytes
from psgdsim.base.types import PyTree
from psgdsim.core.codec_times import codec_seconds, timed_nbytes, traced_seconds
from psgdsim.core.columns import Activity
from psgdsim.core.node import Kernel
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.shape_cache import ShapeCache
from psgdsim.topologies.base import Topology


class TimedCall(NamedTuple):
    """A call of a kernel whose time is known [s]."""

    activity: Activity
    name: str
    seconds: float

    @staticmethod
    def of_kernel(kernel: Kernel, seconds: float) -> TimedCall:
        """Return a call of a kernel."""
        return TimedCall("encode" if kernel.kind == "codec" else "compute", kernel.name, seconds)


class KernelTimes:
    """The times of the kernels of one rank."""

    def __init__(self, experiment: Experiment, topology: Topology, rank: int) -> None:
        scenario = experiment.scenario
        self._draw = experiment.compute.start(rank, rng.stream(scenario.seed, "compute", rank))
        self._rank_rows = experiment.compute_rows  # the batch size that a drawn time refers to
        self._speed = topology.speed(rank)
        self._codec_rate = experiment.codec_rate
        self._update_rate = experiment.costs.server_rate if rank >= experiment.world_size else None
        self._experiment = experiment
        self._has_codec_device = experiment.has_codec_device
        self._has_timed_codecs = self._has_codec_device or self._codec_rate is not None
        self._nbytes = ShapeCache(tree_nbytes)
        self._codec_seconds: dict[int, ShapeCache[float | None]] = {}  # by the identity of the kernel
        self._amount = 0.0  # of the last gradient, as from `measure`
        self._gradient_seconds = 0.0  # its time [s], of which the kernels that continue it take their shares
        self._unused_draws: list[float] = []  # a time that was drawn, but not used yet [s]

    def is_free(self, kernel: Kernel) -> bool:
        """Whether a kernel takes no time."""
        if kernel.timed == ():
            return True
        if kernel.kind == "codec":
            return not self._has_codec_device and self._codec_rate is None and kernel.rows is None
        return kernel.rows is None and self._update_rate is None

    def duration(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree, begin: float) -> float:
        """Draw the duration [s] of a call that starts at `begin` [s], once per call."""
        amount, share = self.measure(kernel, arguments, result)
        return self.draw_duration(kernel, amount, share, begin)

    def measure(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree) -> tuple[float, float | None]:
        """Return a call's amount of work and, in a computation of several kernels, the call's share of the time.

        The amount is in seconds for a codec on a device, in bytes for other codecs and for an update, and otherwise in
        batches of `Experiment.compute_rows` samples.
        """
        if kernel.kind == "codec" and self._has_timed_codecs:
            return self._codec_work(kernel, arguments, result), None
        if kernel.rows is None:
            return 0.0 if self.is_free(kernel) else self._read_nbytes(kernel, arguments), None
        share = None if kernel.share is None else kernel.share(*arguments)
        if kernel.continues:  # the first kernel of the computation has counted its samples
            return 0.0, share
        return kernel.rows(*arguments) / self._rank_rows, share

    def _codec_work(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree) -> float:
        """Return a codec's time on its device [s], or else the size that sets its time [byte]; see `Kernel.timed`."""
        if kernel.timed == ():
            return 0.0
        if not self._has_codec_device:
            if kernel.timed is None:
                return max(self._nbytes.measure(arguments), self._nbytes.measure(result))
            return timed_nbytes(kernel, arguments)
        device = self._experiment.codec_device
        assert device is not None
        if id(kernel) not in self._codec_seconds:  # the cache keeps the kernel alive
            by_shapes = partial(traced_seconds, kernel, device=device, is_static=False)
            self._codec_seconds[id(kernel)] = ShapeCache(by_shapes)
        seconds = self._codec_seconds[id(kernel)].measure(arguments)
        return codec_seconds(kernel, arguments, device) if seconds is None else seconds

    def _read_nbytes(self, kernel: Kernel, arguments: tuple[Any, ...]) -> float:
        """Return the size of an update's arguments [byte]; the thousands of terms of a sum are alike."""
        if not kernel.is_weighted_sum or not arguments[1]:
            return self._nbytes.measure(arguments)
        return len(arguments[1]) * self._nbytes.measure(arguments[1][0])

    def draw_duration(self, kernel: Kernel, amount: float, share: float | None, begin: float) -> float:
        """Draw the duration [s] of a call that starts at `begin` [s], once per call; `amount` is from `measure`."""
        if kernel.kind == "codec" and self._has_codec_device:
            return amount / self._speed
        if kernel.kind == "codec" and self._codec_rate is not None:
            return amount / self._codec_rate / self._speed
        if kernel.rows is None:
            return 0.0 if self._update_rate is None else amount / self._update_rate / self._speed
        if not kernel.continues:
            self._amount = amount
            self._gradient_seconds = self.draw_gradient_time(begin)
        return self._gradient_seconds if share is None else self._gradient_seconds * share

    def draw_gradient_time(self, begin: float) -> float:
        """Draw the duration [s] of a gradient like the last one that starts at `begin` [s]."""
        if self._unused_draws:
            return self._unused_draws.pop()
        return self._draw(begin, self._amount) / self._speed

    def put_back(self, seconds: float) -> None:
        """Keep the result of `draw_gradient_time` for the next gradient, which starts at the same time."""
        self._unused_draws.append(seconds)
