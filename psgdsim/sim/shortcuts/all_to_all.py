"""The collectives of the algorithm `direct` as wholes: their frames, their times and their results."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Hashable, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple, cast

import numpy as np

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.base import offsets
from psgdsim.core.collectives.direct import STACK, UNSTACK, direct_all_reduce, gather_stacked, swap_stacked
from psgdsim.core.node import Collective
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.all_to_all_model import Star
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.values.rows import OfAllRanks
from psgdsim.sim.values.shapes import Blank
from psgdsim.topologies.base import Topology


def _sum_in_order(vectors: Any) -> Any:
    """Add in a loop, so that each sum is rounded; the compiler may keep more bits within one expression."""
    return jax.lax.scan(lambda total, vector: (total + vector, None), vectors[0], vectors[1:])[0]


def _swapped(stacks: Any) -> Any:
    return jax.tree.map(lambda leaf: jnp.swapaxes(leaf, 0, 1), stacks)


RESULTS: Final[dict[object, OfAllRanks]] = {
    direct_all_reduce: OfAllRanks("direct_sum", lazy_jit(_sum_in_order)),
    swap_stacked: OfAllRanks("swap", lazy_jit(_swapped), is_shared=False),
    gather_stacked: OfAllRanks("gather", lambda payloads: payloads),
}
"""The collectives that consist of all-to-alls, and the kernels of their results, bit for bit."""


def is_all_to_all(operation: Collective) -> bool:
    """Return whether a collective is in `RESULTS`; a user's need not be hashable."""
    return any(operation is each for each in RESULTS)


async def results_of(
    operation: Collective, values: Sequence[Any], compute: Callable[..., Coroutine[Any, Any, Any]]
) -> Sequence[Any]:
    """Return each rank's result of a collective in `RESULTS`, given each rank's value."""
    kernel = RESULTS[operation]
    result = await compute(kernel, await compute(STACK, list(values)))
    if kernel.is_shared:
        return [result] * len(values)
    return cast(Sequence[Any], await compute(UNSTACK, result, len(values)))


class Stage(NamedTuple):
    """One all-to-all of a collective.

    Attributes:
        suffix: follows the collective's tag in those of the messages.
        frames: the size of each message [byte], by sender and receiver.
        nbits: the same with the network's overhead [bit]; one column if all are equal.
        sent: each rank's total of frames and of the tensors in them [byte].
    """

    suffix: str
    frames: Ints
    nbits: Floats
    sent: Ints


class AllToAlls:
    """The all-to-alls of `members`, for values of any shape."""

    def __init__(self, experiment: Experiment, topology: Topology, members: Sequence[int]) -> None:
        self._experiment = experiment
        self._topology = topology
        self._members = members
        self._sizes = FrameSizes()
        self._stages: dict[Hashable, list[Stage]] = {}

    @cached_property
    def star(self) -> Star | None:
        """The links of the messages; None if the model of all-to-alls does not describe them."""
        model = self._experiment.scenario.network
        if model.model != "fluid" or model.tcp_model is not None:
            return None
        return Star.of(self._topology, [self._topology.host_of(rank) for rank in self._members])

    def stages(self, operation: Collective, value: PyTree) -> list[Stage]:
        """Return the all-to-alls of a collective, in their order."""
        leaves, structure = jax.tree.flatten(value)
        key = operation, structure, *[(leaf.shape, leaf.dtype) for leaf in leaves]
        if key not in self._stages:
            self._stages[key] = self._find_stages(operation, value)
        return self._stages[key]

    def longest(self, operation: Collective, value: PyTree) -> float:
        """Return an upper bound of the time from the last rank's entry to the end of a collective [s]."""
        assert self.star is not None
        return sum(self.star.longest(stage.nbits) for stage in self.stages(operation, value))

    def _find_stages(self, operation: Collective, value: PyTree) -> list[Stage]:
        if operation is direct_all_reduce:
            lengths = np.diff(offsets(value.shape[0], len(self._members))).tolist()
            sizes = np.array([self._sizes.of(Blank((length,), value.dtype)) for length in lengths])
            return [self._stage(" parts", sizes), self._stage(" sums", sizes[:, None])]
        # A swap sends each rank one row of the stack, and a gather all of it.
        first = 1 if operation is swap_stacked else 0
        payload = jax.tree.map(lambda leaf: Blank(leaf.shape[first:], leaf.dtype), value)
        return [self._stage("", np.array(self._sizes.of(payload)))]

    def _stage(self, suffix: str, sizes: Ints) -> Stage:
        num = len(self._members)
        overhead = self._experiment.scenario.network.message_overhead.nbytes
        whole = np.broadcast_to(sizes, (num, num, 2))
        frames = whole[..., 0]
        is_even = (frames == frames[:, :1]).all()
        distinct = frames[:, :1] if is_even else frames
        sent = whole.sum(axis=1) - whole.diagonal().T  # no rank sends to itself
        return Stage(suffix, frames, 8.0 * (distinct + overhead), sent)
