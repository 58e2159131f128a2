"""Direct all-reduce: each part goes straight to one rank, which sends that part's sum to all ranks."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Payload
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.base import ADD, CUT, JOIN, CollectiveGroup, Ranks
from psgdsim.core.collectives.decorators import pytree_collective
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Kernel, Node


def _stack_payloads(payloads: list[Payload], stack: Any = None) -> Any:
    return jax.tree.map(lambda *leaves: (stack or jnp.stack)(leaves), *payloads)


def _unstack_payloads(stacked: Payload, num: int) -> list[Any]:
    leaves, structure = jax.tree.flatten(stacked)
    return [jax.tree.unflatten(structure, [leaf[i, ...] for leaf in leaves]) for i in range(num)]


STACK: Final = Kernel(
    "stack", lazy_jit(_stack_payloads), is_concurrent=True, on_host=lambda items: _stack_payloads(items, np.stack)
)
"""`(payloads) -> payload` whose arrays have a new first axis."""

UNSTACK: Final = Kernel(
    "unstack",
    lazy_jit(_unstack_payloads, static=("num",)),
    is_concurrent=True,
    on_host=lambda stacked, num: _unstack_payloads(jax.tree.map(np.asarray, stacked), num),
)
"""`(payload, num) -> payloads`: the inverse of `STACK`."""


@pytree_collective
async def direct_all_reduce(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks, each of which adds up one part; every rank ends with the same bits.

    Time 2 alpha + 2(N-1)/N m/B; 2(N-1)/N m bytes sent per rank, 2(N-1) m in total, over connections between all ranks.
    Source: Ryabinin et al., "Moshpit SGD", NeurIPS 2021, arXiv 2103.03239 (butterfly all-reduce, as in Hivemind).

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        ranks: the participating ranks; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.
    """
    group = CollectiveGroup(node, ranks)
    if group.size == 1:
        return vector
    if shortcut := group.shortcut(CollectivePattern.DIRECT_ALL_REDUCE, vector, tag):
        return await shortcut
    parts = await node.compute(CUT, vector, group.size)
    addends = await all_to_all(group, parts, f"{tag} parts")
    total = addends[0]
    for addend in addends[1:]:
        total = await node.compute(ADD, total, addend)
    return await node.compute(JOIN, await all_to_all(group, [total] * group.size, f"{tag} sums"))


async def all_to_all_list(node: Node, payloads: Any, *, tag: str) -> Any:
    """Send item j of a list to worker j; return the list of the payloads received from all workers."""
    return await all_to_all(CollectiveGroup(node), payloads, tag)


async def all_gather_list(node: Node, payload: Any, *, tag: str) -> Any:
    """Send a payload to each worker in a separate message; return the list of the workers' payloads."""
    return await all_to_all_list(node, [payload] * node.world_size, tag=tag)


async def swap_stacked(node: Node, stacked: Any, *, tag: str) -> Any:
    """Like `all_to_all_list`, for payloads of equal shapes that are stacked along a first axis."""
    if shortcut := CollectiveGroup(node).shortcut(CollectivePattern.SWAP_STACKED, stacked, tag):
        return await shortcut
    payloads = await node.compute(UNSTACK, stacked, node.world_size)
    return await node.compute(STACK, await all_to_all_list(node, payloads, tag=tag))


async def gather_stacked(node: Node, payload: Any, *, tag: str) -> Any:
    """Like `all_gather_list`, for payloads of equal shapes; the result is stacked along a first axis."""
    if shortcut := CollectiveGroup(node).shortcut(CollectivePattern.GATHER_STACKED, payload, tag):
        return await shortcut
    return await node.compute(STACK, await all_gather_list(node, payload, tag=tag))


async def all_to_all(group: CollectiveGroup, payloads: list[Payload], tag: str) -> list[Any]:
    """Send `payloads[i]` to place i; return the payloads received from all places, in order."""
    others = [place for place in range(group.size) if place != group.place]
    sends = [group.send(place, payloads[place], tag) for place in others]
    received = (await group.node.gather(*sends, *(group.recv(place, tag) for place in others)))[len(others) :]
    return [*received[: group.place], payloads[group.place], *received[group.place :]]
