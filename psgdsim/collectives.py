"""Collective operations. They use only the node interface, so both modes send the same messages.

The public import path; the code is in `psgdsim.core.collectives`.
"""

from psgdsim.core.collectives import (
    RingInChunks,
    all_gather,
    barrier,
    broadcast,
    direct_all_reduce,
    halving_doubling_all_reduce,
    halving_reduce_scatter,
    hierarchical_all_reduce,
    leader_all_reduce,
    pipelined_tree_all_reduce,
    recursive_doubling_all_reduce,
    reduce,
    ring_all_gather,
    ring_all_reduce,
    ring_reduce_scatter,
    scatter_broadcast,
    tree_all_reduce,
)

__all__ = [
    "RingInChunks",
    "all_gather",
    "barrier",
    "broadcast",
    "direct_all_reduce",
    "halving_doubling_all_reduce",
    "halving_reduce_scatter",
    "hierarchical_all_reduce",
    "leader_all_reduce",
    "pipelined_tree_all_reduce",
    "recursive_doubling_all_reduce",
    "reduce",
    "ring_all_gather",
    "ring_all_reduce",
    "ring_reduce_scatter",
    "scatter_broadcast",
    "tree_all_reduce",
]
