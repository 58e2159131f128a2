"""The events that a collective's kernels and messages would have left on the timeline of vectorized workers."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from psgdsim.core.collectives.base import ADD, CUT, JOIN
from psgdsim.core.collectives.direct import STACK, UNSTACK
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Kernel
from psgdsim.sim.collectives.frames import AllToAllStage
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.ring_model import RingModel
from psgdsim.sim.vectorized.timeline import VectorizedTimeline


def stage_kernels(pattern: CollectivePattern, num_ranks: int) -> list[list[Kernel]]:
    """Return the kernels that a collective of `direct` calls before each all-to-all, and after the last."""
    if pattern is CollectivePattern.DIRECT_ALL_REDUCE:
        return [[CUT], [ADD] * (num_ranks - 1), [JOIN]]
    if pattern is CollectivePattern.SWAP_STACKED:
        return [[UNSTACK], [STACK]]
    return [[], [STACK]]


def record_kernels(timeline: VectorizedTimeline, kernels: Sequence[Kernel], times: Floats, step: int) -> None:
    """Record kernels that take no time."""
    for kernel in kernels:
        timeline.add("compute", kernel.name, times, times, step)


def record_stage(
    timeline: VectorizedTimeline, stage: AllToAllStage, starts: Floats, arrivals: Floats, step: int, tag: str
) -> None:
    """Record the messages of an all-to-all; `arrivals` has the arrival times [s] by sender and receiver."""
    num = len(starts)
    ranks = np.arange(num)
    frames = stage.frames[..., 0]
    for distance in range(1, num):
        others = (ranks + distance) % num
        sent = (ranks, others)
        received = (others, ranks)
        timeline.add("send", tag, starts, arrivals[sent], step, peer=others, nbytes=frames[sent])
        timeline.add("receive", tag, starts[others], arrivals[received], step, peer=others, nbytes=frames[received])


def record_ring(
    timeline: VectorizedTimeline, ring: RingModel, sizes: Ints, starts: Floats, step: int, tag: str
) -> None:
    """Record the kernels and messages of `collectives.ring_all_reduce`, given each rank's first frame [byte]."""
    num = len(starts)
    before = (np.arange(num) - 1) % num
    after = (np.arange(num) + 1) % num
    done = starts
    record_kernels(timeline, [CUT], done, step)
    for phase, (begin, end) in enumerate(ring.phases(starts)):
        is_reducing = phase < num - 1
        name = f"{tag} rs{phase}" if is_reducing else f"{tag} ag{phase - num + 1}"
        timeline.add("send", name, begin, end, step, peer=after, nbytes=sizes)
        sizes = sizes[before]  # a rank receives its predecessor's part, and forwards that in the next phase
        timeline.add("receive", name, begin[before], end[before], step, peer=before, nbytes=sizes)
        done = np.maximum(end, end[before])
        if is_reducing:
            record_kernels(timeline, [ADD], done, step)
    record_kernels(timeline, [JOIN], done, step)
