"""The messages of trees and of recursive doubling, round by round; `core.collectives` has the same as programs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np

from psgdsim.base.types import Payload
from psgdsim.core.collectives.pipelined import two_trees
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.sim.collectives.frames import SizeFunction, part_frame_sizes
from psgdsim.sim.network.max_min import Bools, Ints

SCHEDULED_PATTERNS: Final = (
    CollectivePattern.BROADCAST,
    CollectivePattern.TREE_ALL_REDUCE,
    CollectivePattern.PIPELINED_TREE_ALL_REDUCE,
    CollectivePattern.RECURSIVE_DOUBLING_ALL_REDUCE,
    CollectivePattern.HALVING_DOUBLING_ALL_REDUCE,
    CollectivePattern.LEADER_ALL_REDUCE,
)


class MessageRound(NamedTuple):
    """Messages between positions in a group. A member sends once all its messages of earlier rounds have arrived.

    Attributes:
        frames: the sizes by message and group; an axis along which the sizes are equal has length 1.
        lane: rounds in different lanes do not wait for each other.
    """

    src: Ints
    dst: Ints
    frames: Ints
    lane: int = 0


class PayloadSizes(NamedTuple):
    """The sizes of a payload and its parts; `lengths` has each group's vector length if lengths may differ."""

    sizes_of: SizeFunction
    payload: Payload
    lengths: Ints | None

    @property
    def whole(self) -> Ints:
        """The sizes of the whole payload."""
        if self.lengths is None:
            return np.array([[self.sizes_of(self.payload)]])
        return part_frame_sizes(self.sizes_of, self.payload, self.lengths[None])

    def parts(self, first: Ints, num_sent: int, num_parts: int) -> Ints:
        """Return the sizes of messages with `num_sent` of the vector's `num_parts` parts, starting at `first`."""
        lengths = np.array(self.payload.shape[:1]) if self.lengths is None else self.lengths
        starts = np.outer(first, lengths) // num_parts
        stops = np.outer(first + num_sent, lengths) // num_parts
        return part_frame_sizes(self.sizes_of, self.payload, stops - starts)


def schedule_rounds(exchange: CollectiveSpec, frames: PayloadSizes) -> list[MessageRound]:
    """Return the rounds of a collective with one of the patterns in `SCHEDULED_PATTERNS`."""
    num = len(exchange.ranks)
    match exchange.pattern:
        case CollectivePattern.BROADCAST:
            return reverse_rounds(reduction_rounds(num, num, frames))
        case CollectivePattern.TREE_ALL_REDUCE:
            return _leader_rounds(num, num, frames)
        case CollectivePattern.LEADER_ALL_REDUCE:
            return _leader_rounds(num, exchange.group_size, frames)
        case CollectivePattern.PIPELINED_TREE_ALL_REDUCE:
            return [step for lane in (0, 1) for step in _pipeline_rounds(num, lane, exchange.segments, frames)]
        case CollectivePattern.RECURSIVE_DOUBLING_ALL_REDUCE:
            return _add_folding(num, _doubling_rounds(_core_members(num), frames), frames)
    halving = _halving_rounds(_core_members(num), frames)
    return _add_folding(num, halving + reverse_rounds(halving), frames)


def reverse_rounds(rounds: list[MessageRound]) -> list[MessageRound]:
    """Return the rounds in which each message goes back, the last one first; a reduction becomes a broadcast."""
    return [messages._replace(src=messages.dst, dst=messages.src) for messages in reversed(rounds)]


def _powers_of_two(num: int) -> list[int]:
    """Return 1, 2, 4, ... below a number."""
    return [1 << level for level in range((num - 1).bit_length())]


# --- binomial trees -----------------------------------------------------------------------------------------------


def reduction_rounds(num: int, group_size: int, frames: PayloadSizes) -> list[MessageRound]:
    """Return the rounds that sum each block of `group_size` neighbours at the block's first member."""
    positions = np.arange(num) % group_size
    rounds = []
    for distance in _powers_of_two(min(num, group_size)):
        children = np.flatnonzero(positions % (2 * distance) == distance)
        rounds.append(MessageRound(children, children - distance, frames.whole))
    return rounds


def _leader_rounds(num: int, group_size: int, frames: PayloadSizes) -> list[MessageRound]:
    up = reduction_rounds(num, group_size, frames)
    return [*up, *_ring_rounds(np.arange(0, num, group_size), frames), *reverse_rounds(up)]


def _ring_rounds(members: Ints, frames: PayloadSizes) -> Iterator[MessageRound]:
    num = len(members)
    parts = frames.parts(np.arange(num), 1, num) if num > 1 else frames.whole
    for phase in range(2 * (num - 1)):
        yield MessageRound(members, np.roll(members, -1), np.roll(parts, phase, axis=0))


def bulk_ring_rounds(members: Ints, num_rounds: int, frames: PayloadSizes) -> list[MessageRound]:
    """Approximate the traffic of a ring's first lap by fewer and longer messages in a separate lane."""
    part = frames.parts(np.zeros(1, np.int64), 1, num_rounds)
    return [MessageRound(members, np.roll(members, -1), part, lane=1)] * num_rounds


# --- recursive doubling and halving -------------------------------------------------------------------------------


def _core_members(num: int) -> Ints:
    """Return the positions of the 2^k members that are left after folding."""
    size = 1 << (num.bit_length() - 1)
    index = np.arange(size)
    return np.minimum(2 * index + 1, index + num - size)


def _add_folding(num: int, rounds: list[MessageRound], frames: PayloadSizes) -> list[MessageRound]:
    folded = 2 * np.arange(num - len(_core_members(num)))
    folding = [MessageRound(folded, folded + 1, frames.whole)] if len(folded) else []
    return [*folding, *rounds, *reverse_rounds(folding)]


def _doubling_rounds(core: Ints, frames: PayloadSizes) -> list[MessageRound]:
    index = np.arange(len(core))
    return [MessageRound(core, core[index ^ distance], frames.whole) for distance in _powers_of_two(len(core))]


def _halving_rounds(core: Ints, frames: PayloadSizes) -> list[MessageRound]:
    rounds = []
    for distance in reversed(_powers_of_two(len(core))):
        partner = np.arange(len(core)) ^ distance
        kept_by_partner = frames.parts(partner - partner % distance, distance, len(core))
        rounds.append(MessageRound(core, core[partner], kept_by_partner))
    return rounds


# --- pipelined trees ----------------------------------------------------------------------------------------------


def _pipeline_rounds(num: int, lane: int, segments: int, frames: PayloadSizes) -> Iterator[MessageRound]:
    """Yield the rounds of one of the two trees. A member receives a segment in one round, and sends it in the next."""
    parents, depths = _parents_and_depths(num, lane)
    sizes = frames.parts(lane * segments + np.arange(segments), 1, 2 * segments)
    for children, segment in _segment_waves(depths.max() - depths, depths > 0, segments):
        yield MessageRound(children, parents[children], sizes[segment], lane)
    for children, segment in _segment_waves(depths - 1, depths > 0, segments):
        yield MessageRound(parents[children], children, sizes[segment], lane)


def _parents_and_depths(num: int, lane: int) -> tuple[Ints, Ints]:
    """Return each member's parent and depth; the root is its own parent."""
    raw_parents = (two_trees(position, num)[lane].parent for position in range(num))
    parents = np.array([position if parent is None else parent for position, parent in enumerate(raw_parents)])
    depths = np.zeros(num, np.int64)
    ancestors = np.arange(num)
    while (has_parent := parents[ancestors] != ancestors).any():
        depths += has_parent
        ancestors = parents[ancestors]
    return parents, depths


def _segment_waves(first_round: Ints, has_parent: Bools, segments: int) -> Iterator[tuple[Ints, Ints]]:
    """Yield for each round the children whose edge carries a segment, and which one."""
    for number in range(first_round.max() + 2 * segments):
        segment, is_between = np.divmod(number - first_round, 2)
        children = np.flatnonzero(has_parent & (is_between == 0) & (segment >= 0) & (segment < segments))
        if len(children):
            yield children, segment[children]
