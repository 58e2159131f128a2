"""Direct all-reduce: each part is sent straight to the rank that sums it, which sends the sum to all ranks."""

from __future__ import annotations

from typing import Any

from psgdsim.base.types import Array, Payload
from psgdsim.core.collectives.base import ADD, CUT, JOIN, Group, Ranks
from psgdsim.core.node import Node


async def direct_all_reduce(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks, each of which adds up one part; every rank ends with the same bits.

    Time 2 alpha + 2(N-1)/N m/B; 2(N-1)/N m bytes sent per rank, 2(N-1) m in total, over connections between all ranks.
    Source: Ryabinin et al., "Moshpit SGD", NeurIPS 2021, arXiv 2103.03239 (butterfly all-reduce, as in Hivemind).

    Args:
        node: this rank.
        vector: a value of shape `(d,)`.
        tag: names the operation and the step.
        ranks: the participating ranks; all workers by default.

    Returns:
        The sum, shape `(d,)`.
    """
    group = Group(node, ranks)
    if group.size == 1:
        return vector
    parts = await node.compute(CUT, vector, group.size)
    addends = await all_to_all(group, parts, f"{tag} parts")
    total = addends[0]
    for addend in addends[1:]:
        total = await node.compute(ADD, total, addend)
    return await node.compute(JOIN, await all_to_all(group, [total] * group.size, f"{tag} sums"))


async def all_to_all(group: Group, payloads: list[Payload], tag: str) -> list[Any]:
    """Send `payloads[i]` to place i; return the payloads received from all places, in order."""
    others = [place for place in range(group.size) if place != group.place]
    sends = [group.send(place, payloads[place], tag) for place in others]
    received = (await group.node.gather(*sends, *(group.recv(place, tag) for place in others)))[len(others) :]
    return [*received[: group.place], payloads[group.place], *received[group.place :]]
