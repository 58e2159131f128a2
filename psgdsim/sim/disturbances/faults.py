"""Fault injection: ranks crash and restart, freeze, compute slowly, or are disconnected."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Any, Protocol

import simpy

from psgdsim.base import rng
from psgdsim.base.units import TIME
from psgdsim.scenario.availability import Outage
from psgdsim.scenario.changes import AS_USUAL, Effect
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.faults import Disconnect, Fault, Kill, Suspend, Throttle
from psgdsim.scenario.link_rows import links_matching
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.link_changes import LinkConditions
from psgdsim.sim.disturbances.partitions import Partitions
from psgdsim.sim.network.transport import Transport
from psgdsim.sim.notes import Notes
from psgdsim.topologies.base import Topology

EVERYWHERE = -1
"""The placeholder for a rank in faults that affect links."""


class _Target(Protocol):
    """The parts of a simulation that faults act on."""

    experiment: Experiment
    env: Clock
    bare: Topology
    nodes: list[Any]
    notes: Notes
    transport: Transport
    partitions: Partitions

    def is_running(self, rank: int) -> bool: ...
    def crash(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None: ...
    def restart(self, rank: int) -> None: ...
    def freeze(self, rank: int, *, returns: bool) -> None: ...
    def thaw(self, rank: int) -> None: ...
    def look(self) -> None: ...


class Faults:
    """The faults of a run.

    `virtual` maps the index of each fault that disconnects ranks to the links that it takes down. `source` is the index
    of the first fault among the sources of link effects.
    """

    def __init__(
        self,
        simulation: _Target,
        faults: Sequence[Fault],
        virtual: dict[int, tuple[int, ...]],
        conditions: LinkConditions,
        source: int,
    ) -> None:
        self._simulation, self._faults, self._conditions, self._source = simulation, faults, conditions, source
        self._env: Clock = simulation.env
        self._links = [
            virtual.get(i) or links_matching("links", fault.links, simulation.bare) for i, fault in enumerate(faults)
        ]
        self._slowness: dict[int, dict[int, float]] = {}
        self._awaited: dict[int, list[tuple[int, int]]] = defaultdict(list)  # faults and places, by their step

    def start(self) -> None:
        """Schedule all faults; those at time 0 happen immediately."""
        for i, fault in enumerate(self._faults):
            if not fault.effects:
                continue
            if fault.outages is not None:
                for rank, outages in fault.outages.items():
                    self._follow(i, rank, iter(outages))
            elif fault.when.at_step is not None:
                self._awaited[fault.when.at_step] += [(i, place) for place in self._places(fault)]
            else:
                for place in self._places(fault):
                    self._await(i, place)

    def _places(self, fault: Fault) -> Sequence[int]:
        """Return the ranks that a fault affects, each independently."""
        if fault.effect(Disconnect):
            return [EVERYWHERE]
        return range(len(self._simulation.nodes)) if fault.ranks is None else fault.ranks

    def _after(self, seconds: float, act: Callable[[], None]) -> None:
        if seconds == 0:
            act()
        elif math.isfinite(seconds):
            self._env.at_written(self._env.now + seconds, act)

    def _await(self, i: int, place: int) -> None:
        """Schedule a fault at its fixed time, or repeatedly at random times."""
        when = self._faults[i].when
        generator = rng.stream(self._simulation.experiment.scenario.seed, "faults", i, place)

        def fail() -> None:
            length = when.draw_length(generator)
            self._happen(i, place, length)
            self._after(length, wait)

        def wait() -> None:
            self._after(when.draw_wait(generator), fail)

        if when.at is None:
            wait()
        else:
            self._after(when.at, lambda: self._happen(i, place, when.length))

    def _follow(self, i: int, rank: int, outages: Iterator[Outage]) -> None:
        """Schedule a worker's next outage in a trace."""
        if (outage := next(outages, None)) is not None:

            def fail() -> None:
                self._happen(i, rank, outage.length)
                self._after(outage.length, lambda: self._follow(i, rank, outages))

            self._after(max(0.0, outage.start - self._env.now), fail)

    def begin_step(self, rank: int, step: int) -> None:
        """Trigger the faults that are due when a rank begins this step."""
        awaited = self._awaited.get(step, [])
        for i, place in list(awaited):
            if place in (rank, EVERYWHERE):
                awaited.remove((i, place))
                # The rank's program is running right now, so the fault takes effect at its next await.
                self._env.timeout(0, (i, place, self._faults[i].when.length)).callbacks.append(self._happen_now)

    def _happen_now(self, timer: simpy.Event) -> None:
        event: tuple[int, int, float] = timer.value  # type: ignore[assignment]
        self._happen(*event)

    # --- effects ----------------------------------------------------------------------------------------------

    def _happen(self, i: int, place: int, length: float) -> None:
        fault = self._faults[i]
        cause = f"faults.{i}: {fault}"
        if fault.effect(Disconnect):
            self._cut(i, length, cause)
        for rank, effect in itertools.product(fault.ranks or () if place == EVERYWHERE else [place], fault.effects):
            match effect:
                case Kill(at_step):
                    self._crash(rank, length, cause, at_step)
                case Suspend():
                    self._freeze(rank, length, cause)
                case Throttle(factor):
                    self._slow(i, rank, length, factor)
        self._simulation.look()

    def _end_later(self, length: float, key: Hashable, end: Callable[[], None]) -> None:
        def finish() -> None:
            self._simulation.notes.end(key)
            end()
            self._simulation.look()

        self._after(length, finish)

    def _crash(self, rank: int, length: float, cause: str, at_step: int | None) -> None:
        if self._simulation.is_running(rank):
            fate = f"it crashed at {_time(self._env.now)} ({cause})"
            self._stop(rank, "crash", fate, returns=math.isfinite(length), at_step=at_step)
            self._after(length, lambda: self._restart(rank))

    def evict(self, rank: int, peer: int) -> None:
        """Stop a worker that the coordinator has shut out; it starts again once it can reach its peer."""
        if self._simulation.is_running(rank):
            self._stop(
                rank, "evicted", self._simulation.transport.lost_by(rank).get(peer, "it is cut off"), returns=True
            )
            self._simulation.partitions.when_connected(rank, peer, lambda: self._restart(rank))

    def _stop(self, rank: int, name: str, fate: str, *, returns: bool, at_step: int | None = None) -> None:
        self._simulation.notes.end(("frozen", rank))
        self._simulation.notes.begin(("down", rank), "fault", name, [self._simulation.nodes[rank].log])
        self._simulation.crash(rank, fate, returns=returns, at_step=at_step)
        self._set_speed(rank)

    def _restart(self, rank: int) -> None:
        self._simulation.notes.end(("down", rank))
        self._simulation.restart(rank)
        self._simulation.look()

    def _freeze(self, rank: int, length: float, cause: str) -> None:
        simulation, node = self._simulation, self._simulation.nodes[rank]
        if not simulation.is_running(rank) or node.thaw is not None:
            return
        timeout = simulation.experiment.scenario.real.heartbeat_timeout
        simulation.notes.begin(("frozen", rank), "fault", "freeze", [node.log])
        simulation.freeze(rank, returns=math.isfinite(length))
        self._set_speed(rank)
        thaw = node.thaw

        def end() -> None:
            if node.thaw is not thaw:  # it has crashed meanwhile
                return
            if length < timeout or not simulation.is_running(rank):
                simulation.notes.end(("frozen", rank))
                simulation.thaw(rank)
                self._set_speed(rank)
            else:
                fate = f"no heartbeat for {TIME.format(timeout)} ({cause})"
                self._stop(rank, "lost", fate, returns=math.isfinite(length))
                self._after(length - timeout, lambda: self._restart(rank))
            simulation.look()

        self._after(min(length, timeout), end)

    def _slow(self, i: int, rank: int, length: float, factor: float) -> None:
        node, factors = self._simulation.nodes[rank], self._slowness.setdefault(rank, {})
        factors[i] = factor

        def recover() -> None:
            del factors[i]
            self._set_speed(rank)

        self._set_speed(rank)
        self._simulation.notes.begin((i, rank), "fault", f"{factor:g}x slower", [node.log])
        self._end_later(length, (i, rank), recover)

    def _set_speed(self, rank: int) -> None:
        node = self._simulation.nodes[rank]
        node.processor.slow_down(math.prod(self._slowness.get(rank, {}).values()) if node.thaw is None else math.inf)

    def _cut(self, i: int, length: float, cause: str) -> None:
        fault, source = self._faults[i], self._source + i
        logs = [self._simulation.nodes[rank].log for rank in fault.ranks or ()]
        self._simulation.notes.begin((i, EVERYWHERE), "fault", f"cut {', '.join(fault.links)}".strip(), logs)
        self._simulation.partitions.expect(self._links[i], cause)
        self._conditions.set(source, self._links[i], Effect(factor=0.0))
        self._end_later(length, (i, EVERYWHERE), lambda: self._conditions.set(source, self._links[i], AS_USUAL))


def _time(seconds: float) -> str:
    return f"{seconds:.9g} s"
