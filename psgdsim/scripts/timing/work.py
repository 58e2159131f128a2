"""The time of a record's computations: estimated from operations and memory traffic, or as measured."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Sequence
from functools import cache

from psgdsim.core.compute_times.devices import Accelerator
from psgdsim.scripts.record import Compute, RecordedStep, ScriptRecord, flatten_entries


def roofline_times(computes: Sequence[Compute], device: Accelerator) -> list[float]:
    """Return the time of each computation of one step on a device [s].

    A product takes the arithmetic time or the memory traffic time, whichever is longer; any other operation takes the
    memory traffic time. The CPU launches kernels ahead of the device, and so sets the pace only if slower over the
    whole step.
    """
    bandwidth = device.memory_bandwidth
    on_device = [
        max(compute.flops / device.rate, compute.product_nbytes / bandwidth) + compute.other_nbytes / bandwidth
        for compute in computes
    ]
    launching = [compute.launches * device.launch_time for compute in computes]
    return max(on_device, launching, key=sum)


class ScriptComputeTimes:
    """The times of all computations of a record: on the given device, or else as measured.

    Attributes:
        usual_step_time: the time of a usual step [s]: the mean of the workers' median step times.
    """

    def __init__(self, record: ScriptRecord, device: Accelerator | None) -> None:
        self._record = record
        self._device = device
        self._pattern_seconds = cache(self._roofline_seconds)
        medians = [
            statistics.median(sum(self.seconds(index, step)) for step in rank_record.busy_steps)
            for index, rank_record in enumerate(record.ranks)
        ]
        counts = Counter(record.copies[rank] for rank in record.workers)
        self.usual_step_time = sum(medians[index] * num for index, num in counts.items()) / counts.total()

    def seconds(self, index: int, step: RecordedStep) -> Sequence[float]:
        """Return the time of each `Compute` in a step of an executed rank [s]."""
        return step.seconds if self._device is None else self._pattern_seconds(index, step.pattern)

    def shares(self, index: int, step: RecordedStep) -> list[float]:
        """Return the time of each `Compute` in a step, as a multiple of `usual_step_time`."""
        return [seconds / (self.usual_step_time or 1.0) for seconds in self.seconds(index, step)]

    def _roofline_seconds(self, index: int, pattern: int) -> list[float]:
        assert self._device is not None
        entries = flatten_entries(self._record.ranks[index].patterns[pattern])
        return roofline_times([entry for entry in entries if isinstance(entry, Compute)], self._device)
