"""Pipelined all-reduce over two binary trees."""

from __future__ import annotations

from typing import Any, NamedTuple

from psgdsim.base.types import Array
from psgdsim.core.collectives.base import ADD, CUT, JOIN, CollectiveGroup, Ranks
from psgdsim.core.collectives.decorators import pytree_collective
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Node


@pytree_collective
async def pipelined_tree_all_reduce(
    node: Node, vector: Array, *, tag: str, segments: int = 8, ranks: Ranks | None = None
) -> Any:
    """Sum a vector over all ranks by pipelining segments along two trees; every rank ends with the same bits.

    Each half of the vector is reduced and broadcast along a separate binary tree. A rank with children in one tree has
    none in the other, so all links are used. Time about 2 (ceil(lg N) + q - 1)(alpha + m/(q B)) for q segments per
    half, which tends to 2 m/B; 2(N-1) m bytes in total, for any vector length.
    Source: Sanders, Speck and Träff, "Two-tree algorithms for full bandwidth broadcast, reduction and scan", Parallel
    Computing 35(12), 2009.

    Note:
        The trees use in-order numbering, mirrored (even N) or rotated by one (odd N), instead of the paper's coloured
        trees. A rank adds and sends one segment before handling the next, and starts the broadcast only after having
        sent all segments up.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        segments: number of segments of each half.
        ranks: the participating ranks; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.
    """
    group = CollectiveGroup(node, ranks)
    if group.size == 1:
        return vector
    if shortcut := group.shortcut(CollectivePattern.PIPELINED_TREE_ALL_REDUCE, vector, tag, segments=segments):
        return await shortcut
    parts = await node.compute(CUT, vector, 2 * segments)
    halves = await node.gather(
        *(
            _reduce_and_broadcast(group, tree, parts[i * segments : (i + 1) * segments], f"{tag} t{i}")
            for i, tree in enumerate(two_trees(group.place, group.size))
        )
    )
    return await node.compute(JOIN, [part for half in halves for part in half])


async def _reduce_and_broadcast(group: CollectiveGroup, tree: TreeLinks, parts: list[Any], tag: str) -> list[Any]:
    node = group.node
    for i in range(len(parts)):
        for received in await node.gather(*(group.recv(child, f"{tag}u{i}") for child in tree.children)):
            parts[i] = await node.compute(ADD, parts[i], received)
        if tree.parent is not None:
            await group.send(tree.parent, parts[i], f"{tag}u{i}")
    for i in range(len(parts)):
        if tree.parent is not None:
            parts[i] = await group.recv(tree.parent, f"{tag}d{i}")
        await node.gather(*(group.send(child, parts[i], f"{tag}d{i}") for child in tree.children))
    return parts


class TreeLinks(NamedTuple):
    """The neighbours of one place in a binary tree.

    Attributes:
        parent: None at the root.
        children: at most two.
    """

    parent: int | None
    children: tuple[int, ...]


def two_trees(place: int, size: int) -> tuple[TreeLinks, TreeLinks]:
    """Return a place's neighbours in two binary trees; only a root can have children in both trees.

    Example:
        >>> two_trees(2, 6)
        (TreeLinks(parent=4, children=(1, 3)), TreeLinks(parent=3, children=()))
    """
    if size % 2:
        turned = _in_order_links((place - 1) % size, size)
        return _in_order_links(place, size), _relabel_places(turned, lambda other: (other + 1) % size)
    return _in_order_links(place, size), _relabel_places(
        _in_order_links(size - 1 - place, size), lambda other: size - 1 - other
    )


def _relabel_places(tree: TreeLinks, relabel: Any) -> TreeLinks:
    return TreeLinks(None if tree.parent is None else relabel(tree.parent), tuple(map(relabel, tree.children)))


def _in_order_links(place: int, size: int) -> TreeLinks:
    """Return a place's neighbours in the in-order tree, where a place's lowest set bit determines its height.

    The root is 0, with one child, the largest 2^k below `size`; odd places are leaves.
    """
    if place == 0:
        return TreeLinks(None, (1 << ((size - 1).bit_length() - 1),) if size > 1 else ())
    bit = place & -place
    parent = (place ^ bit) | (bit << 1)
    if parent >= size:
        parent = place ^ bit
    above, below = bit >> 1, bit >> 1
    while place + above >= size:
        above >>= 1
    children = tuple(place + offset for offset in (-below, above) if offset)
    return TreeLinks(parent, children)
