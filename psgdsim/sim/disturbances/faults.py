"""Fault injection: ranks crash and restart, freeze, compute slowly, or are disconnected."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Container, Hashable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from psgdsim.base import rng
from psgdsim.base.units import TIME
from psgdsim.scenario.disturbances.availability import Outage
from psgdsim.scenario.disturbances.changes import AS_USUAL, Effect
from psgdsim.scenario.disturbances.faults import Disconnect, Fault, Kill, Suspend, Throttle
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.sim.disturbances.cluster import Cluster

EVERYWHERE = -1
"""The placeholder for a rank in faults that affect links."""


def places_of(fault: Fault, num_ranks: int) -> Sequence[int]:
    """Return the ranks that a fault affects, each independently."""
    if fault.effect(Disconnect):
        return [EVERYWHERE]
    return range(num_ranks) if fault.ranks is None else fault.ranks


class _Programs(Protocol):
    """The programs that faults stop and start."""

    def is_running(self, rank: int) -> bool: ...
    def crash(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None: ...
    def restart(self, rank: int) -> None: ...
    def freeze(self, rank: int, *, returns: bool) -> None: ...
    def thaw(self, rank: int) -> None: ...
    def look(self) -> None: ...


class _Due(NamedTuple):
    """When a scheduled action happens [s], and whether it may stop a rank."""

    time: float
    is_loss: bool


class Faults:
    """The injector of a run's faults. Overlapping faults all apply: a rank is back when the last has ended.

    `num_events` grows when a fault begins or ends.
    """

    def __init__(self, cluster: Cluster, programs: _Programs) -> None:
        faults = cluster.experiment.faults
        self._cluster = cluster
        self._programs = programs
        self._faults = faults
        self._conditions = cluster.conditions
        self._source = len(cluster.experiment.changes)  # among the sources of link effects, faults follow changes
        self._env = cluster.env
        self._links = [
            cluster.links_of_fault.get(i) or links_matching("links", fault.links, cluster.bare)
            for i, fault in enumerate(faults)
        ]
        self._slowness: dict[int, dict[int, float]] = {}  # by rank, and then by fault
        self._awaited: dict[int, list[tuple[int, int]]] = defaultdict(list)  # (fault, target), by step
        self._startup_time = self._cluster.experiment.scenario.real.startup_time
        self.num_events = 0
        self._back_at: dict[int, float] = {}  # when each rank that is down returns [s]
        self._frozen: dict[int, Outage] = {}
        self._evicted: set[int] = set()
        self._due: dict[Callable[[], None], _Due] = {}
        self._cut_for_good: set[int] = set()  # links
        self.takes_workers_back = cluster.experiment.server_takes_workers_back
        cluster.partitions.on_part = self._note_parting

    def start(self) -> None:
        """Schedule all faults; those at time 0 happen immediately."""
        for i, fault in enumerate(self._faults):
            if not fault.effects:
                continue
            places = places_of(fault, len(self._cluster.nodes))
            if fault.outages is not None:
                for rank, outages in fault.outages.items():
                    self._follow(i, rank, iter(outages))
            elif fault.when.at_step is not None:
                self._awaited[fault.when.at_step] += [(i, place) for place in places]
            else:
                for place in places:
                    self._await(i, place)

    def _after(self, seconds: float, act: Callable[[], None], *, is_loss: bool = False) -> None:
        self._at(self._env.now + seconds, act, is_loss=is_loss)

    def _at(self, time: float, act: Callable[[], None], *, is_loss: bool = False) -> None:
        """Call `action` at `time` [s]: at once if that time has come, and never if it is infinite."""
        if time <= self._env.now:
            act()
        elif math.isfinite(time):
            self._env.at_written(time, self._expected(time, act, is_loss=is_loss))

    def _expected(self, time: float, act: Callable[[], None], *, is_loss: bool) -> Callable[[], None]:
        """Wrap an action, so that `next_time` takes it into account until it is called."""

        def happen() -> None:
            del self._due[happen]
            self.num_events += 1
            act()

        self._due[happen] = _Due(time, is_loss)
        return happen

    def next_time(self, *, of_loss: bool = False) -> float:
        """Return when a fault next begins or ends [s], or with `of_loss`, may next stop a rank; see `next_step`."""
        if of_loss:
            return min((due.time for due in self._due.values() if due.is_loss), default=math.inf)
        return min((due.time for due in self._due.values()), default=math.inf)

    def next_step(self, ranks: Container[int]) -> float:
        """Return the first step at whose start a fault will strike one of these ranks; infinite if there is none."""
        nodes = self._cluster.nodes
        first = math.inf
        for step, awaited in self._awaited.items():
            if any(rank in ranks and nodes[rank].step < step for _, rank in awaited):
                first = min(first, step)
        return first

    def _await(self, i: int, place: int) -> None:
        """Schedule a fault at its fixed time, or repeatedly at random times."""
        when = self._faults[i].when
        is_loss = self._faults[i].may_lose_ranks
        generator = rng.stream(self._cluster.experiment.scenario.seed, "faults", i, place)

        def fail() -> None:
            length = when.draw_length(generator)
            self._happen(i, place, length)
            self._after(length, wait)

        def wait() -> None:
            self._after(when.draw_wait(generator), fail, is_loss=is_loss)

        if when.at is None:
            wait()
        else:
            self._after(when.at, lambda: self._happen(i, place, when.length), is_loss=is_loss)

    def _follow(self, i: int, rank: int, outages: Iterator[Outage]) -> None:
        """Schedule a worker's next outage in a trace."""
        outage = next(outages, None)
        if outage is None:
            return

        def fail() -> None:
            self._happen(i, rank, outage.length)
            self._after(outage.length, lambda: self._follow(i, rank, outages))

        self._after(max(0.0, outage.start - self._env.now), fail, is_loss=True)

    def begin_step(self, rank: int, step: int) -> None:
        """Trigger the faults that are due when a rank begins this step."""
        awaited = self._awaited.get(step, [])
        for i, place in list(awaited):
            if place in (rank, EVERYWHERE):
                awaited.remove((i, place))
                # The rank's program is running right now, so the fault takes effect at its next await.
                happen = partial(self._happen, i, place, self._faults[i].when.length)
                self._env.soon(self._expected(self._env.now, happen, is_loss=True))

    # --- effects ----------------------------------------------------------------------------------------------

    def _happen(self, i: int, place: int, length: float) -> None:
        """Apply the effects of fault `i` to one of its targets, for `length` [s]."""
        fault = self._faults[i]
        cause = f"faults.{i}: {fault}"
        if fault.effect(Disconnect):
            self._cut(i, length, cause)
        ranks: Sequence[int] = [place]
        if place == EVERYWHERE:
            ranks = fault.ranks or ()
        for rank, effect in itertools.product(ranks, fault.effects):
            match effect:
                case Kill(at_step):
                    self._crash(rank, length, cause, at_step)
                case Suspend():
                    self._freeze(rank, length, cause)
                case Throttle(factor):
                    self._slow(i, rank, length, factor)
        self._programs.look()

    def _end_later(self, length: float, key: Hashable, end: Callable[[], None]) -> None:
        def finish() -> None:
            self._cluster.notes.end(key)
            end()
            self._programs.look()

        self._after(length, finish)

    def _crash(self, rank: int, length: float, cause: str, at_step: int | None) -> None:
        fate = f"it crashed at {_time(self._env.now)} ({cause})"
        end = self._env.now + length
        # A crash of a rank that is already down may prolong its outage.
        if rank in self._back_at or self._programs.is_running(rank):
            self._take_down(rank, "crash", fate, end + self._startup_time, at_step)

    def relaunch(self, rank: int) -> None:
        """Replace the process of a rank that is up, because all ranks restart."""
        self._take_down(rank, "restart", "it restarts", self._env.now + self._startup_time)

    def evict(self, rank: int, peer: int) -> None:
        """Stop a worker that the coordinator has shut out; it starts again once it can reach its peer."""

        def admit() -> None:
            self._evicted.remove(rank)
            self._keep_down(rank, "", self._env.now + self._startup_time)

        if self._programs.is_running(rank):
            self._evicted.add(rank)  # `_keep_down` does not restart it until `admit`
            fate = self._cluster.transport.lost_by(rank).get(peer, "it is cut off")
            self._take_down(rank, "evicted", fate, self._env.now)
            self._cluster.partitions.when_connected(rank, peer, admit)

    def _note_parting(self, rank: int, other: int, since: float) -> None:
        """Let a worker that has lost its server reconnect when the links are back, as a real one does."""
        cluster, experiment = self._cluster, self._cluster.experiment
        if not rank < experiment.world_size <= other:
            return
        cluster.downtimes.lose(rank, since)
        may_heal = all(map(self._cut_for_good.isdisjoint, cluster.partitions.routes(rank, other)))
        if may_heal and self.takes_workers_back and rank not in self._evicted:
            self.evict(rank, other)

    def _take_down(self, rank: int, name: str, fate: str, back_at: float, at_step: int | None = None) -> None:
        """End a rank's process, if it has one; the next is ready at `back_at` [s], or later if its host is frozen."""
        if rank not in self._back_at:
            freeze = self._frozen.pop(rank, None)
            if freeze is not None:
                back_at = max(back_at, freeze.start + freeze.length + self._startup_time)
            if name != "restart":
                self._cluster.downtimes.lose(rank, self._env.now if freeze is None else freeze.start)
            self._back_at[rank] = back_at
            self._cluster.notes.end(("frozen", rank))
            self._cluster.notes.begin(("down", rank), "fault", name, [self._cluster.nodes[rank].log])
            self._programs.crash(rank, fate, returns=math.isfinite(back_at), at_step=at_step)
            self._set_speed(rank)
        self._keep_down(rank, fate, back_at)

    def _keep_down(self, rank: int, fate: str, until: float) -> None:
        """Let a rank that is down return no sooner than `until` [s]."""
        was_returning = self._back_at[rank] < math.inf
        if was_returning and until == math.inf:
            self._programs.crash(rank, fate, returns=False)
        back_at = max(until, self._back_at[rank])
        self._back_at[rank] = back_at

        def restart() -> None:
            # Each overlapping outage schedules a restart; only the first one for the latest end takes effect.
            if self._back_at.get(rank) != back_at or rank in self._evicted:
                return
            del self._back_at[rank]
            self._cluster.notes.end(("down", rank))
            self._programs.restart(rank)
            if self._cluster.nodes[rank].is_up:  # unless the run has ended
                self._cluster.downtimes.take_back(rank, self._env.now)
            self._programs.look()

        self._at(back_at, restart)

    def _freeze(self, rank: int, length: float, cause: str) -> None:
        now = self._env.now
        if rank in self._back_at:
            self._keep_down(rank, f"it has no heartbeat ({cause})", now + length)
        elif rank in self._frozen:
            # Overlapping freezes merge, because the heartbeat timeout runs from the start of the first.
            earlier = self._frozen[rank]
            whole = now - earlier.start + length
            if whole > earlier.length:
                self._await_thaw(rank, Outage(earlier.start, whole), cause)
        elif self._programs.is_running(rank):
            self._cluster.notes.begin(("frozen", rank), "fault", "freeze", [self._cluster.nodes[rank].log])
            self._programs.freeze(rank, returns=math.isfinite(length))
            self._set_speed(rank)
            self._await_thaw(rank, Outage(now, length), cause)

    def _await_thaw(self, rank: int, freeze: Outage, cause: str) -> None:
        """Let a frozen rank continue when the freeze ends, or lose it at the timeout."""
        self._frozen[rank] = freeze
        timeout = self._cluster.experiment.scenario.real.heartbeat_timeout

        def end() -> None:
            if self._frozen.get(rank) is not freeze:  # it has crashed meanwhile, or the freeze has grown longer
                return
            if freeze.length < timeout or not self._programs.is_running(rank):
                del self._frozen[rank]
                self._cluster.notes.end(("frozen", rank))
                self._programs.thaw(rank)
                self._set_speed(rank)
            else:
                self._take_down(rank, "lost", f"no heartbeat for {TIME.format(timeout)} ({cause})", self._env.now)
            self._programs.look()

        self._at(freeze.start + min(freeze.length, timeout), end, is_loss=True)

    def _slow(self, i: int, rank: int, length: float, factor: float) -> None:
        node = self._cluster.nodes[rank]
        factors = self._slowness.setdefault(rank, {})
        factors[i] = factor

        def recover() -> None:
            del factors[i]
            self._set_speed(rank)

        self._set_speed(rank)
        self._cluster.notes.begin((i, rank), "fault", f"{factor:g}x slower", [node.log])
        self._end_later(length, (i, rank), recover)

    def _set_speed(self, rank: int) -> None:
        node = self._cluster.nodes[rank]
        is_frozen = node.thaw is not None
        if is_frozen:
            node.processor.slow_down(math.inf)
        else:
            factors = self._slowness.get(rank, {})
            node.processor.slow_down(math.prod(factors.values()))

    def _cut(self, i: int, length: float, cause: str) -> None:
        fault = self._faults[i]
        source = self._source + i
        logs = [self._cluster.nodes[rank].log for rank in fault.ranks or ()]
        name = f"cut {', '.join(fault.links)}".strip()
        self._cluster.notes.begin((i, EVERYWHERE), "fault", name, logs)
        if length == math.inf:
            self._cut_for_good.update(self._links[i])
        self._cluster.partitions.expect(self._links[i], cause)
        self._conditions.set(source, self._links[i], Effect(factor=0.0))
        self._end_later(length, (i, EVERYWHERE), lambda: self._conditions.set(source, self._links[i], AS_USUAL))


def _time(seconds: float) -> str:
    return f"{seconds:.9g} s"
