"""The simulated network, connected to the ranks and to the scenario's network changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import simpy

from psgdsim.base import rng
from psgdsim.core.node import Message
from psgdsim.core.views.downtimes import DowntimeLog
from psgdsim.scenario.disturbances.changes import BackgroundLoad, LinkSchedule
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.disturbance_log import DisturbanceLog
from psgdsim.sim.disturbances.link_changes import BackgroundTraffic, LinkConditions, LinkScheduler, MessageDelays
from psgdsim.sim.disturbances.partitions import PartitionTracker
from psgdsim.sim.network.link_stats import LinkOccupancy, LinkStats
from psgdsim.sim.network.network import SimNetwork
from psgdsim.sim.network.reply_turns import reply_turns
from psgdsim.sim.network.transport import SimTransport, TransportEndpoint
from psgdsim.sim.network.virtual_links import with_virtual_links


class _ThrottledCpu(Protocol):
    def slow_down(self, factor: float) -> None: ...


class FaultTarget(TransportEndpoint, Protocol):
    """The parts of a rank's node that messages and faults act on."""

    step: int
    thaw: simpy.Event | None

    @property
    def processor(self) -> _ThrottledCpu:
        """The rank's CPU."""


class SimCluster:
    """The links of a run, and the messages in flight.

    Args:
        experiment: the experiment to run.
        env: the clock.
        nodes: the node of each rank; the list may be filled later.
        deliver: hands a message that has arrived to a rank.
        request_check: requests a check for a deadlock, after an event that no program has caused.

    Attributes:
        physical: the scenario's topology.
        topology: the same with the virtual links that faults and changes act on.
        links_of_fault: the virtual links taken down by each fault that disconnects ranks, by fault index.
        downtimes: the absences of ranks that have crashed, or that a server has lost.
    """

    def __init__(
        self,
        experiment: Experiment,
        env: VirtualClock,
        nodes: Sequence[FaultTarget],
        deliver: Callable[[int, Message], None],
        request_check: Callable[[], None],
    ) -> None:
        self.experiment = experiment
        self.env = env
        self.nodes = nodes
        self._request_check = request_check
        model = experiment.network

        virtual = with_virtual_links(experiment)
        self.physical = virtual.physical
        self.topology = virtual.topology
        self.links_of_fault = virtual.links_by_fault

        occupancy = LinkOccupancy(len(self.topology.links))
        self.network = SimNetwork(env, self.topology, model, occupancy=occupancy)
        self.link_stats = LinkStats(self.network, occupancy, len(self.physical.links))

        delays = MessageDelays(experiment.changes, virtual, experiment.scenario.seed)
        self.transport = SimTransport(env, self.network, nodes, deliver, delays if delays.has_any else None)
        self.transport.turns = reply_turns(experiment, self.physical, self.network.bandwidths)
        self.timeline_budget = experiment.timeline_budget()
        self.event_log = DisturbanceLog(
            lambda: float(env.now), experiment.max_simulated_events(), self.timeline_budget.note_fault
        )

        hosts = [self.topology.host_of(rank) for rank in range(experiment.num_ranks)]
        self.partitions = PartitionTracker(
            env, self.network, self.transport, hosts, experiment.scenario.real.heartbeat_timeout, request_check
        )
        self.conditions = LinkConditions(self.network, self.partitions.on_link_down, self.partitions.on_link_up)
        self.downtimes = DowntimeLog()

    def start(self) -> None:
        """Schedule the network changes; changes at time 0 take effect immediately."""
        schedules = LinkScheduler(self.env, self.physical, self.conditions, self.event_log, self._request_check)
        for i, change in enumerate(self.experiment.changes):
            if isinstance(change, LinkSchedule):
                schedules.start(i, change)
            elif isinstance(change, BackgroundLoad):
                generator = rng.stream(self.experiment.scenario.seed, "background", i)
                BackgroundTraffic(self.env, self.network, change, generator, self._request_check)
