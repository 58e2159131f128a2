"""The messages of trees and of recursive doubling, round by round; `core.collectives` has the same as programs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np

from psgdsim.base.types import Payload
from psgdsim.core.collectives.pipelined import two_trees
from psgdsim.core.fast_paths import Exchange, Pattern
from psgdsim.sim.collectives.frames import SizesOf, frames_of
from psgdsim.sim.network.max_min import Bools, Ints

SCHEDULED: Final = (
    Pattern.BROADCAST,
    Pattern.TREE_ALL_REDUCE,
    Pattern.PIPELINED_TREE_ALL_REDUCE,
    Pattern.RECURSIVE_DOUBLING_ALL_REDUCE,
    Pattern.HALVING_DOUBLING_ALL_REDUCE,
    Pattern.LEADER_ALL_REDUCE,
)


class Round(NamedTuple):
    """Messages between positions in a group. A member sends once all its messages of earlier rounds have arrived.

    Attributes:
        frames: the sizes by message and group; an axis on which they do not differ has length 1.
        lane: rounds in different lanes do not wait for each other.
    """

    src: Ints
    dst: Ints
    frames: Ints
    lane: int = 0


class Frames(NamedTuple):
    """The sizes of a payload and its parts; `lengths` has each group's vector length if these may differ."""

    sizes_of: SizesOf
    payload: Payload
    lengths: Ints | None

    @property
    def whole(self) -> Ints:
        """The sizes of the whole payload."""
        if self.lengths is None:
            return np.array([[self.sizes_of(self.payload)]])
        return frames_of(self.sizes_of, self.payload, self.lengths[None])

    def parts(self, first: Ints, num_sent: int, num_parts: int) -> Ints:
        """Return the sizes of messages with `num_sent` of the vector's `num_parts` parts, each from its `first` on."""
        lengths = np.array(self.payload.shape[:1]) if self.lengths is None else self.lengths
        starts = np.outer(first, lengths) // num_parts
        stops = np.outer(first + num_sent, lengths) // num_parts
        return frames_of(self.sizes_of, self.payload, stops - starts)


def rounds_of(exchange: Exchange, frames: Frames) -> list[Round]:
    """Return the rounds of a collective with one of the patterns in `SCHEDULED`."""
    num = len(exchange.ranks)
    match exchange.pattern:
        case Pattern.BROADCAST:
            return backwards(reduction(num, num, frames))
        case Pattern.TREE_ALL_REDUCE:
            return _by_leaders(num, num, frames)
        case Pattern.LEADER_ALL_REDUCE:
            return _by_leaders(num, exchange.group_size, frames)
        case Pattern.PIPELINED_TREE_ALL_REDUCE:
            return [*_pipeline(num, 0, exchange.segments, frames), *_pipeline(num, 1, exchange.segments, frames)]
        case Pattern.RECURSIVE_DOUBLING_ALL_REDUCE:
            return _folded(num, _doubling(_core(num), frames), frames)
    halving = _halving(_core(num), frames)
    return _folded(num, halving + backwards(halving), frames)


def backwards(rounds: list[Round]) -> list[Round]:
    """Return the rounds in which each message goes back, the last one first; a reduction becomes a broadcast."""
    return [each._replace(src=each.dst, dst=each.src) for each in reversed(rounds)]


def _distances(num: int) -> list[int]:
    """Return 1, 2, 4, ... below a number."""
    return [1 << level for level in range((num - 1).bit_length())]


# --- binomial trees -----------------------------------------------------------------------------------------------


def reduction(num: int, group_size: int, frames: Frames) -> list[Round]:
    """Return the rounds in which each `group_size` neighbours send their sum to the first of them."""
    places = np.arange(num) % group_size
    rounds = []
    for distance in _distances(min(num, group_size)):
        children = np.flatnonzero(places % (2 * distance) == distance)
        rounds.append(Round(children, children - distance, frames.whole))
    return rounds


def _by_leaders(num: int, group_size: int, frames: Frames) -> list[Round]:
    up = reduction(num, group_size, frames)
    return [*up, *_ring(np.arange(0, num, group_size), frames), *backwards(up)]


def _ring(members: Ints, frames: Frames) -> Iterator[Round]:
    num = len(members)
    parts = frames.parts(np.arange(num), 1, num) if num > 1 else frames.whole
    for phase in range(2 * (num - 1)):
        yield Round(members, np.roll(members, -1), np.roll(parts, phase, axis=0))


def ring_in_bulk(members: Ints, num_rounds: int, frames: Frames) -> list[Round]:
    """Return about the traffic of a ring's first lap, as fewer and longer messages in a lane of their own."""
    part = frames.parts(np.zeros(1, np.int64), 1, num_rounds)
    return [Round(members, np.roll(members, -1), part, lane=1)] * num_rounds


# --- recursive doubling and halving -------------------------------------------------------------------------------


def _core(num: int) -> Ints:
    """Return the positions of the 2^k members that are left after folding."""
    size = 1 << (num.bit_length() - 1)
    index = np.arange(size)
    return np.minimum(2 * index + 1, index + num - size)


def _folded(num: int, rounds: list[Round], frames: Frames) -> list[Round]:
    folded = 2 * np.arange(num - len(_core(num)))
    folding = [Round(folded, folded + 1, frames.whole)] if len(folded) else []
    return [*folding, *rounds, *backwards(folding)]


def _doubling(core: Ints, frames: Frames) -> list[Round]:
    index = np.arange(len(core))
    return [Round(core, core[index ^ distance], frames.whole) for distance in _distances(len(core))]


def _halving(core: Ints, frames: Frames) -> list[Round]:
    rounds = []
    for distance in reversed(_distances(len(core))):
        partner = np.arange(len(core)) ^ distance
        kept_by_partner = frames.parts(partner - partner % distance, distance, len(core))
        rounds.append(Round(core, core[partner], kept_by_partner))
    return rounds


# --- pipelined trees ----------------------------------------------------------------------------------------------


def _pipeline(num: int, lane: int, segments: int, frames: Frames) -> Iterator[Round]:
    """Yield the rounds of one of the two trees. A member receives a segment in one round, and sends it in the next."""
    parents, depths = _tree(num, lane)
    sizes = frames.parts(lane * segments + np.arange(segments), 1, 2 * segments)
    for children, segment in _waves(depths.max() - depths, depths > 0, segments):
        yield Round(children, parents[children], sizes[segment], lane)
    for children, segment in _waves(depths - 1, depths > 0, segments):
        yield Round(parents[children], children, sizes[segment], lane)


def _tree(num: int, lane: int) -> tuple[Ints, Ints]:
    """Return each member's parent, which for the root is itself, and its depth."""
    given = (two_trees(place, num)[lane].parent for place in range(num))
    parents = np.array([place if parent is None else parent for place, parent in enumerate(given)])
    depths = np.zeros(num, np.int64)
    ancestors = np.arange(num)
    while (has_parent := parents[ancestors] != ancestors).any():
        depths += has_parent
        ancestors = parents[ancestors]
    return parents, depths


def _waves(first_round: Ints, has_parent: Bools, segments: int) -> Iterator[tuple[Ints, Ints]]:
    """Yield for each round the children whose edge carries a segment, and which one."""
    for number in range(first_round.max() + 2 * segments):
        segment, is_between = np.divmod(number - first_round, 2)
        children = np.flatnonzero(has_parent & (is_between == 0) & (segment >= 0) & (segment < segments))
        if len(children):
            yield children, segment[children]
