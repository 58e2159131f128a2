"""Collective operations, built only on the node interface, so both modes send the same messages.

A call first passes a decorator of `decorators`, which copies a user's arrays and flattens trees. The algorithm
(`ring`, `tree`, `halving`, ...) then takes the driver's fast path if there is one, or else exchanges and adds the
parts with the group and the kernels of `base`. Read `base` first, and then `ring`.

Each docstring gives the cost for N ranks, a message of m bytes, latency alpha and bandwidth B on a non-blocking
network, excluding headers; lg is the base-2 logarithm. Every participating rank calls the same function with the same
settings. Use `recursive_doubling_all_reduce` for short vectors, `ring_all_reduce` or `halving_doubling_all_reduce` for
long vectors, and `hierarchical_all_reduce` if some ranks are better connected than others.

All-reduces and `reduce` also take a tree, which is sent as one vector for each dtype. Sums are values, which
`Node.read` turns into numpy's arrays; 64-bit arrays are added and sent in 32 bits, as jax computes.
"""

from psgdsim.core.collectives.base import ADD as ADD
from psgdsim.core.collectives.base import CUT as CUT
from psgdsim.core.collectives.base import FROM_VECTORS as FROM_VECTORS
from psgdsim.core.collectives.base import JOIN as JOIN
from psgdsim.core.collectives.base import RAVEL as RAVEL
from psgdsim.core.collectives.base import SPLIT as SPLIT
from psgdsim.core.collectives.base import TO_SUM as TO_SUM
from psgdsim.core.collectives.base import UNRAVEL as UNRAVEL
from psgdsim.core.collectives.base import VECTORS as VECTORS
from psgdsim.core.collectives.direct import direct_all_reduce as direct_all_reduce
from psgdsim.core.collectives.halving import halving_doubling_all_reduce as halving_doubling_all_reduce
from psgdsim.core.collectives.halving import halving_reduce_scatter as halving_reduce_scatter
from psgdsim.core.collectives.halving import recursive_doubling_all_reduce as recursive_doubling_all_reduce
from psgdsim.core.collectives.hierarchical import hierarchical_all_reduce as hierarchical_all_reduce
from psgdsim.core.collectives.hierarchical import leader_all_reduce as leader_all_reduce
from psgdsim.core.collectives.multicast import all_gather as all_gather
from psgdsim.core.collectives.pipelined import pipelined_tree_all_reduce as pipelined_tree_all_reduce
from psgdsim.core.collectives.ring import RingInChunks as RingInChunks
from psgdsim.core.collectives.ring import ring_all_gather as ring_all_gather
from psgdsim.core.collectives.ring import ring_all_reduce as ring_all_reduce
from psgdsim.core.collectives.ring import ring_reduce_scatter as ring_reduce_scatter
from psgdsim.core.collectives.tree import barrier as barrier
from psgdsim.core.collectives.tree import broadcast as broadcast
from psgdsim.core.collectives.tree import reduce as reduce
from psgdsim.core.collectives.tree import scatter_broadcast as scatter_broadcast
from psgdsim.core.collectives.tree import tree_all_reduce as tree_all_reduce
