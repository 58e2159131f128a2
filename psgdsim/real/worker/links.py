"""Let a rank send as its simulation does on the scenario's links. No rate is limited to theirs."""

from __future__ import annotations

import math
from functools import partial
from typing import Final

from psgdsim.core.network_model import LINUX_WINDOW
from psgdsim.real.net.connection import Connection
from psgdsim.real.net.mesh import PeerMesh
from psgdsim.scenario.building.network import reply_links
from psgdsim.scenario.experiment import Experiment
from psgdsim.topologies.base import route_between_ranks

MAX_RENO_WINDOW: Final = 2**20
"""A route that holds more keeps the system's congestion control, because Reno would take long to recover [byte]."""


def follow_topology(mesh: PeerMesh, experiment: Experiment) -> None:
    """Fit each connection to its route, and let a server reply in turn."""
    topology = experiment.topology.build(experiment.num_ranks)

    def bandwidth_to(peer: int) -> float:
        is_relay = peer == experiment.num_ranks
        return topology.bandwidth(route_between_ranks(topology, mesh.rank, -1 if is_relay else peer))

    def tune(peer: int, connection: Connection) -> None:
        connection.fit_to_route(bandwidth_to(peer), _max_reno_window(experiment))

    def padding_nbytes(peer: int, connection: Connection) -> float:
        in_flight = connection.route_nbytes(bandwidth_to(peer))
        return in_flight and min(2 * in_flight, LINUX_WINDOW, sum(experiment.task.backward.leaf_nbytes))

    mesh.tune_connections(tune)
    for peer in _peers_beyond_warm_up(experiment, mesh.rank):
        mesh.open_window(peer, partial(padding_nbytes, peer))
    if mesh.rank in experiment.servers_in_turn:
        tcp = experiment.network.tcp_model
        goodput = 1.0 if tcp is None else tcp.goodput
        mesh.take_turns(goodput * topology.bandwidth(reply_links(topology, mesh.rank, experiment.world_size)) / 8)


def _max_reno_window(experiment: Experiment) -> float:
    """Return the most that a route may hold [byte], if its connection is to use CUBIC or Reno."""
    if experiment.scenario.real.congestion_control == "system":
        return -math.inf
    # The first pushes of asynchronous workers overflow the server's queue, and the unlucky ones would lag for seconds.
    return 0.0 if experiment.is_server_driven else MAX_RENO_WINDOW


def _peers_beyond_warm_up(experiment: Experiment, rank: int) -> range:
    """Return the peers that the warm-up may not reach, because a server ends it without waiting for all workers."""
    if not experiment.is_server_driven:
        return range(0)
    is_worker = rank < experiment.world_size
    return range(experiment.world_size, experiment.num_ranks) if is_worker else range(experiment.world_size)
