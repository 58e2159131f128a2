"""All-gather by multicast, in a single communication round."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from psgdsim.base.types import Payload
from psgdsim.core.collectives.base import CollectiveGroup
from psgdsim.core.collectives.decorators import payload_collective
from psgdsim.core.collectives.direct import STACK
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Node


@payload_collective
async def all_gather(node: Node, payload: Payload, *, tag: str, senders: range | list[int] | None = None) -> list[Any]:
    """Send each sender's payload to all ranks, by one multicast each.

    Time alpha + (N-1) m/B, plus m/B if a relay sends the copies. Each rank sends (N-1) m bytes if a multicast is sent
    as unicasts, and m if the network copies the message.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005 (all to all, sent at the same time).

    Args:
        node: this rank.
        payload: this rank's payload; ignored if the rank is not a sender.
        tag: names the operation and the step.
        senders: the ranks that contribute, ascending; all workers by default.

    Returns:
        The payloads in the order of the senders.
    """
    is_from_all = senders is None or len(senders) == node.world_size
    if is_from_all and (shortcut := _shortcut(node, CollectivePattern.ALL_GATHER, payload, tag)):
        return list(await shortcut)
    sources = list(range(node.world_size)) if senders is None else list(senders)
    others = [rank for rank in range(node.world_size) if rank != node.rank]
    receives = [node.recv(src, tag=tag) for src in sources if src != node.rank]
    sends = [node.multicast(others, payload, tag=tag)] if node.rank in sources and others else []
    results = await node.gather(*sends, *receives)
    received = {message.src: message.payload for message in results[len(sends) :]}
    return [payload if src == node.rank else received[src] for src in sources]


async def all_gather_stacked(node: Node, payload: Any, *, tag: str) -> Any:
    """Like `all_gather`, for payloads of equal shapes; the result is stacked along a first axis."""
    if shortcut := _shortcut(node, CollectivePattern.GATHER_STACKED, payload, tag):
        return await shortcut
    return await node.compute(STACK, await all_gather(node, payload, tag=tag))


def _shortcut(node: Node, pattern: CollectivePattern, payload: Payload, tag: str) -> Coroutine[Any, Any, Any] | None:
    return CollectiveGroup(node).shortcut(pattern, payload, tag, is_multicast=True)
