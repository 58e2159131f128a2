"""The time of a record's computations: estimated from operations and memory traffic, or as measured."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Sequence
from functools import cache
from typing import Final

from psgdsim.core.compute_times.speeds import DeviceSpeeds
from psgdsim.scripts.record import BatchLoad, Compute, RankRecord, RecordedStep, ScriptRecord, entries_of_type

MIN_LOADER_SECONDS: Final = 0.003
"""A loader that takes less per step is free, so that a run on data in memory has the same times everywhere [s]."""


def slow_loader_seconds(rank: RankRecord) -> float:
    """Return the time in which one process loads a usual step's batches [s]; 0 for a fast loader."""
    seconds = statistics.median(sum(step.loads) for step in rank.busy_steps)
    return seconds if seconds >= MIN_LOADER_SECONDS and entries_of_type(rank.usual_pattern, BatchLoad) else 0.0


class ScriptComputeTimes:
    """The times of all computations of a record: on the given device, or else as measured.

    Args:
        is_stated: whether the scenario states a step's time, which includes the loader; `device` then only divides it.

    Attributes:
        usual_step_time: the time of a usual step [s]: the mean of the workers' median step times.
    """

    def __init__(self, record: ScriptRecord, device: DeviceSpeeds | None, *, is_stated: bool) -> None:
        self._record = record
        self._device = device
        self._counts_loader = [
            device is None or (not is_stated and slow_loader_seconds(rank) > 0) for rank in record.ranks
        ]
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

    def loads(self, index: int, step: RecordedStep) -> Sequence[float]:
        """Return the time of each `BatchLoad` in a step of an executed rank [s]."""
        return step.loads if self._counts_loader[index] else [0.0] * len(step.loads)

    def _roofline_seconds(self, index: int, pattern: int) -> list[float]:
        assert self._device is not None
        return step_times(self._device, entries_of_type(self._record.ranks[index].patterns[pattern], Compute))


def step_times(speeds: DeviceSpeeds, computes: Sequence[Compute]) -> list[float]:
    """Return the time of each computation of one step [s].

    The host launches kernels ahead of the device, and copies on other streams run beside the kernels. Either sets the
    pace only if slower over the whole step. The device waits for the host's own work.
    """
    on_device = [_device_time(speeds, compute) for compute in computes]
    launching = [compute.launches * speeds.launch_time for compute in computes]
    copying = [compute.host.overlapped_nbytes / speeds.host_link for compute in computes]
    slowest = max(on_device, launching, copying, key=sum)
    return [seconds + host_time(speeds, compute) for seconds, compute in zip(slowest, computes, strict=True)]


def host_time(speeds: DeviceSpeeds, compute: Compute) -> float:
    """Return the time of a computation's work on the host [s]."""
    return compute.host.flops / speeds.host_rate + compute.host.nbytes / speeds.host_bandwidth


def _device_time(speeds: DeviceSpeeds, compute: Compute) -> float:
    kernels = [
        (part.flops / speeds.product_rate(part.kind, part.number_type), part.nbytes) for part in compute.products
    ]
    kernels = kernels or [(compute.flops / speeds.rate, compute.product_nbytes)]
    kernels.append((compute.irregular_elements / speeds.element_rate, compute.irregular_nbytes))
    kernels.append((0.0, compute.other_nbytes - compute.irregular_nbytes))
    return speeds.busy_time(kernels) + compute.host.copied_nbytes / speeds.host_link
