"""The simulated network, connected to the ranks and to the changes that disturb it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import simpy

from psgdsim.base import rng
from psgdsim.core.node import Message
from psgdsim.core.views.downtimes import Downtimes
from psgdsim.scenario.disturbances.changes import Background, Course
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.link_changes import BackgroundTraffic, Courses, Delays, LinkConditions
from psgdsim.sim.disturbances.partitions import Partitions
from psgdsim.sim.network.link_stats import LinkStats, Occupancy
from psgdsim.sim.network.network import Network
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.network.transport import Endpoint, Transport
from psgdsim.sim.network.virtual_links import with_virtual_links
from psgdsim.sim.notes import Notes


class _Processor(Protocol):
    def slow_down(self, factor: float) -> None: ...


class Target(Endpoint, Protocol):
    """The parts of a rank's node that messages and faults act on."""

    step: int
    thaw: simpy.Event | None

    @property
    def processor(self) -> _Processor:
        """The rank's CPU."""


class Cluster:
    """The links of a run, and the messages on them.

    Args:
        experiment: the experiment to run.
        env: the clock.
        nodes: the node of each rank; the list may be filled later.
        deliver: hands a message that has arrived to a rank.
        look: requests a check for a deadlock, after an event that no program has caused.

    Attributes:
        bare: the scenario's topology.
        topology: the same with the virtual links that faults and changes act on.
        links_of_fault: by the index of each fault that disconnects ranks, the virtual links that it takes down.
        downtimes: the absences of ranks that have crashed, or that a server has lost.
    """

    def __init__(
        self,
        experiment: Experiment,
        env: Clock,
        nodes: Sequence[Target],
        deliver: Callable[[int, Message], None],
        look: Callable[[], None],
    ) -> None:
        self.experiment = experiment
        self.env = env
        self.nodes = nodes
        self._look = look
        scenario = experiment.scenario

        virtual = with_virtual_links(experiment)
        self.bare = virtual.bare
        self.topology = virtual.topology
        self.links_of_fault = virtual.of_fault

        occupancy = Occupancy(len(self.topology.links))
        server_links = ServerLinks.of(experiment, self.topology)
        self.network = Network(env, self.topology, scenario.network, occupancy=occupancy, server_links=server_links)
        self.link_stats = LinkStats(self.network, occupancy, len(self.bare.links))

        delays = Delays(experiment.changes, virtual, scenario.seed)
        self.transport = Transport(env, self.network, nodes, deliver, delays if delays.has_any else None)
        self.notes = Notes(lambda: float(env.now), experiment.max_events)

        hosts = [self.topology.host_of(rank) for rank in range(experiment.num_ranks)]
        self.partitions = Partitions(env, self.network, self.transport, hosts, scenario.real.heartbeat_timeout, look)
        self.conditions = LinkConditions(self.network, self.partitions.begin, self.partitions.end)
        self.downtimes = Downtimes()

    def start(self) -> None:
        """Schedule the changes of the network; those at time 0 take effect at once."""
        courses = Courses(self.env, self.bare, self.conditions, self.notes, self._look)
        for i, change in enumerate(self.experiment.changes):
            if isinstance(change, Course):
                courses.start(i, change)
            elif isinstance(change, Background):
                generator = rng.stream(self.experiment.scenario.seed, "background", i)
                BackgroundTraffic(self.env, self.network, change, generator, self._look)
