"""The sizes of a collective's messages. Each result's last axis has frame size and tensor size [byte]."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, Payload
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.sim.network.max_min import Ints
from psgdsim.sim.ranks.frame_sizes import MessageSizes
from psgdsim.sim.values.shapes import BlankValue

SizeFunction = Callable[[Payload], MessageSizes]

ALL_TO_ALLS: Final = (
    CollectivePattern.DIRECT_ALL_REDUCE,
    CollectivePattern.SWAP_STACKED,
    CollectivePattern.GATHER_STACKED,
    CollectivePattern.ALL_GATHER,
)
"""The collectives in which each member sends to all others at once."""


def part_lengths(length: int | Ints, num: int) -> Ints:
    """Return the lengths of the `num` parts of a vector; for several vectors, one column per vector."""
    return np.diff(np.multiply.outer(np.arange(num + 1), length) // num, axis=0)


def part_frame_sizes(sizes_of: SizeFunction, vector: Array, lengths: Ints) -> Ints:
    """Return the sizes of vector parts with the given `lengths`."""
    distinct, inverse = np.unique(lengths, return_inverse=True)
    sizes = np.array([sizes_of(BlankValue((length, *vector.shape[1:]), vector.dtype)) for length in distinct.tolist()])
    return sizes[inverse.reshape(lengths.shape)]


def first_frames(pattern: CollectivePattern, parts: Ints) -> Ints:
    """Return the sizes of each ring member's first message, given the sizes of the parts."""
    if pattern is CollectivePattern.RING_REDUCE_SCATTER:  # so that each member ends with the part of its own place
        return np.roll(parts, 1, axis=0)
    return parts


def ring_sent_sizes(frames: Ints, num_phases: int | Ints) -> Ints:
    """Return the total sizes that each member sends in `num_phases` ring phases, given its first message.

    In phase p, member i forwards the first message of member i - p. So each total is a difference of two running sums.
    """
    num = len(frames)
    sums = np.cumsum(np.concatenate([frames] * 3), axis=0)
    positions = np.arange(2 * num, 3 * num)
    sent: Ints = sums[positions] - sums[positions - num_phases]
    return sent


class AllToAllStage(NamedTuple):
    """One all-to-all of a collective.

    Attributes:
        suffix: appended to the collective's tag to form the messages' tag.
        sizes: the message sizes by sender and receiver; an axis along which the sizes are equal has length 1.
        num_members: the number of members.
    """

    suffix: str
    sizes: Ints
    num_members: int

    @property
    def frames(self) -> Ints:
        """The sizes with an entry for each sender and receiver, as a view."""
        return np.broadcast_to(self.sizes, (self.num_members, self.num_members, 2))

    @property
    def sent(self) -> Ints:
        """The total sizes that each member sends; no member sends to itself."""
        to_all = self.sizes.sum(axis=1) * (self.num_members // self.sizes.shape[1])
        sent: Ints = to_all - self.frames.diagonal().T
        return sent


def all_to_all_stages(
    sizes_of: SizeFunction, pattern: CollectivePattern, value: Payload, num: int
) -> list[AllToAllStage]:
    """Return the all-to-alls of a collective, in order."""
    if pattern is CollectivePattern.DIRECT_ALL_REDUCE:
        parts = part_frame_sizes(sizes_of, value, part_lengths(value.shape[0], num))
        if (parts == parts[0]).all():
            parts = parts[:1]
        return [AllToAllStage(" parts", parts[None], num), AllToAllStage(" sums", parts[:, None], num)]
    if pattern is CollectivePattern.SWAP_STACKED:  # each member gets one row of the stack
        value = jax.tree.map(lambda leaf: BlankValue(leaf.shape[1:], leaf.dtype), value)
    return [AllToAllStage("", np.array([[sizes_of(value)]]), num)]
