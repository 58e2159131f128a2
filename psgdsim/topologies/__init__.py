"""Network topologies: hosts, switches, links and routes.

A registered factory (`star`, `fat_tree`, `custom`, ...) turns a scenario's `topology` into a `TopologyPart`. `Hosts`
places the ranks on hosts and asks the part to build a `Topology`, whose links and routes the simulator uses. Regular
networks are assembled in `wiring`; user-written networks are read by `network_file` and routed by `graph`.

Read `base` first: it defines the interface.
"""

from psgdsim.topologies.base import Link, Topology, TopologyPart, register_topology
from psgdsim.topologies.clos import fat_tree, leaf_spine
from psgdsim.topologies.custom import custom
from psgdsim.topologies.direct import full_mesh, ring, torus
from psgdsim.topologies.dumbbell import dumbbell
from psgdsim.topologies.shared_medium import shared_medium
from psgdsim.topologies.star import star
from psgdsim.topologies.tree import tree
from psgdsim.topologies.wan import wan

__all__ = [
    "Link",
    "Topology",
    "TopologyPart",
    "custom",
    "dumbbell",
    "fat_tree",
    "full_mesh",
    "leaf_spine",
    "register_topology",
    "ring",
    "shared_medium",
    "star",
    "torus",
    "tree",
    "wan",
]
