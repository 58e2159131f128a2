"""Fault injection: ranks crash and restart, freeze, compute slowly, or are disconnected."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Container, Hashable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from psgdsim.base.units import TIME
from psgdsim.scenario.disturbances.availability import Outage
from psgdsim.scenario.disturbances.changes import NO_LINK_EFFECT, LinkEffect
from psgdsim.scenario.disturbances.faults import DisconnectEffect, Fault, KillEffect, SuspendEffect, ThrottleEffect
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.sim.disturbances.cluster import SimCluster

LINK_TARGET = -1
"""The placeholder for a rank in faults that affect links."""


def fault_targets(fault: Fault, num_ranks: int) -> Sequence[int]:
    """Return the ranks that a fault affects, each independently."""
    if fault.effect(DisconnectEffect):
        return [LINK_TARGET]
    return range(num_ranks) if fault.ranks is None else fault.ranks


class _ProgramControl(Protocol):
    """The programs that faults stop and start."""

    def is_running(self, rank: int) -> bool: ...
    def crash(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None: ...
    def restart(self, rank: int) -> None: ...
    def freeze(self, rank: int, *, returns: bool) -> None: ...
    def thaw(self, rank: int) -> None: ...
    def look(self) -> None: ...


class _ScheduledAction(NamedTuple):
    """The time of a scheduled action [s], and whether the action may stop a rank."""

    time: float
    is_loss: bool


class SimFaultInjector:
    """The injector of a run's faults. Overlapping faults all apply: a rank is back when the last has ended.

    No fault stops a rank once the final model exists. `num_events` grows when a fault begins or ends, and
    `triggered` has the indices of the faults that a step has triggered.
    """

    def __init__(self, cluster: SimCluster, programs: _ProgramControl) -> None:
        faults = cluster.experiment.faults
        self._cluster = cluster
        self._programs = programs
        self._faults = faults
        self._conditions = cluster.conditions
        self._first_source = len(cluster.experiment.changes)  # among the sources of link effects, faults follow changes
        self._env = cluster.env
        self._links = [
            cluster.links_of_fault.get(i) or links_matching("links", fault.links, cluster.physical)
            for i, fault in enumerate(faults)
        ]
        self._slowdowns: dict[int, dict[int, float]] = {}  # by rank, and then by fault
        self._step_triggers: dict[int, list[tuple[int, int]]] = defaultdict(list)  # (fault, target), by step
        self._startup_time = self._cluster.experiment.costs.startup_time
        self.num_events = 0
        self.triggered: set[int] = set()
        self._back_at: dict[int, float] = {}  # when each rank that is down returns [s]
        self._frozen: dict[int, Outage] = {}
        self._evicted: set[int] = set()
        self._scheduled: dict[Callable[[], None], _ScheduledAction] = {}
        self._permanent_cuts: set[int] = set()  # links
        self.takes_workers_back = cluster.experiment.server_takes_workers_back
        cluster.partitions.on_disconnect = self._on_disconnect

    def start(self) -> None:
        """Schedule all faults; faults at time 0 happen immediately."""
        for i, fault in enumerate(self._faults):
            if not fault.effects:
                continue
            targets = fault_targets(fault, len(self._cluster.nodes))
            if fault.when.at_step is not None:
                self._step_triggers[fault.when.at_step] += [(i, target) for target in targets]
                continue
            for target, outages in fault.timed_outages(targets, self._cluster.experiment.scenario.seed, i).items():
                self._schedule_outage(i, target, outages)

    def _call_after(self, seconds: float, action: Callable[[], None], *, is_loss: bool = False) -> None:
        self._call_at(self._env.now + seconds, action, is_loss=is_loss)

    def _call_at(self, time: float, action: Callable[[], None], *, is_loss: bool = False) -> None:
        """Call `action` at `time` [s]: immediately if that time has come, and never if `time` is infinite."""
        if time <= self._env.now:
            action()
        elif math.isfinite(time):
            self._env.call_first_at(time, self._track_action(time, action, is_loss=is_loss))

    def _track_action(self, time: float, action: Callable[[], None], *, is_loss: bool) -> Callable[[], None]:
        """Wrap an action, so that `next_time` accounts for the action until it is called."""

        def fire() -> None:
            del self._scheduled[fire]
            self.num_events += 1
            action()

        self._scheduled[fire] = _ScheduledAction(time, is_loss)
        return fire

    def next_time(self, *, of_loss: bool = False) -> float:
        """Return when a fault next begins or ends [s], or with `of_loss`, may next stop a rank; see `next_step`."""
        return min((due.time for due in self._scheduled.values() if due.is_loss or not of_loss), default=math.inf)

    def next_step(self, ranks: Container[int]) -> float:
        """Return the first step at whose start a fault will strike any of `ranks`; infinite if there is none."""
        due = ((step, rank) for step, triggers in self._step_triggers.items() for _, rank in triggers if rank in ranks)
        return min((step for step, rank in due if self._cluster.nodes[rank].step < step), default=math.inf)

    def _schedule_outage(self, i: int, rank: int, outages: Iterator[Outage]) -> None:
        """Schedule a rank's next outage."""
        outage = next(outages, None)
        if outage is None:
            return

        def fail() -> None:
            self._apply_fault(i, rank, outage.length)
            if self._faults[i].when.at is None:  # a needless event would end a skip of steps
                self._call_after(outage.length, lambda: self._schedule_outage(i, rank, outages))

        self._call_at(outage.start, fail, is_loss=self._faults[i].may_lose_ranks)

    def begin_step(self, rank: int, step: int) -> None:
        """Trigger the faults that are due when a rank begins this step."""
        triggers = self._step_triggers.get(step)
        if not triggers:
            return
        for i, target in list(triggers):
            if target in (rank, LINK_TARGET):
                triggers.remove((i, target))
                self.triggered.add(i)
                # The rank's program is running right now, so the fault takes effect at its next await.
                fire = partial(self._apply_fault, i, target, self._faults[i].when.length)
                self._env.call_soon(self._track_action(self._env.now, fire, is_loss=True))

    # --- effects ----------------------------------------------------------------------------------------------

    def _apply_fault(self, i: int, target: int, length: float) -> None:
        """Apply the effects of fault `i` to one target, for `length` [s]."""
        fault = self._faults[i]
        cause = f"faults.{i}: {fault}"
        if fault.effect(DisconnectEffect):
            self._cut_links(i, length, cause)
        ranks: Sequence[int] = [target]
        if target == LINK_TARGET:
            ranks = fault.ranks or ()
        for rank, effect in itertools.product(ranks, fault.effects):
            match effect:
                case KillEffect(at_step):
                    self._crash(rank, length, cause, at_step)
                case SuspendEffect():
                    self._freeze(rank, length, cause)
                case ThrottleEffect(factor):
                    self._throttle(i, rank, length, factor)
        self._programs.look()

    def _end_later(self, length: float, key: Hashable, end: Callable[[], None]) -> None:
        def finish() -> None:
            self._cluster.event_log.end(key)
            end()
            self._programs.look()

        self._call_after(length, finish)

    def _crash(self, rank: int, length: float, cause: str, at_step: int | None) -> None:
        reason = f"it crashed at {self._env.now:.9g} s ({cause})"
        end = self._env.now + length
        # A crash of a rank that is already down may prolong its outage.
        if rank in self._back_at or self._programs.is_running(rank):
            self._take_down(rank, "crash", reason, end + self._startup_time, at_step)

    def relaunch(self, rank: int) -> None:
        """Replace the process of a rank that is up, because all ranks restart."""
        self._take_down(rank, "restart", "it restarts", self._env.now + self._startup_time)

    def evict(self, rank: int, peer: int) -> None:
        """Stop a worker that the coordinator has shut out; the worker restarts once `peer` is reachable."""

        def admit() -> None:
            self._evicted.remove(rank)
            self._keep_down(rank, "", self._env.now + self._startup_time)

        if self._programs.is_running(rank):
            self._evicted.add(rank)  # `_keep_down` does not restart it until `admit`
            reason = self._cluster.transport.lost_peers(rank).get(peer, "it is cut off")
            self._take_down(rank, "evicted", reason, self._env.now)
            self._cluster.partitions.when_connected(rank, peer, admit)

    def _on_disconnect(self, rank: int, other: int, since: float) -> None:
        """Let a worker that has lost the server reconnect when the links are back, as a real worker does."""
        cluster, experiment = self._cluster, self._cluster.experiment
        if not rank < experiment.world_size <= other:
            return
        cluster.downtimes.record_loss(rank, since)
        may_heal = all(map(self._permanent_cuts.isdisjoint, cluster.partitions.routes(rank, other)))
        if may_heal and self.takes_workers_back and rank not in self._evicted:
            self.evict(rank, other)

    def _take_down(self, rank: int, name: str, reason: str, back_at: float, at_step: int | None = None) -> None:
        """End a rank's process, if any; a new process is ready at `back_at` [s], or later if the host is frozen."""
        if rank not in self._back_at:
            freeze = self._frozen.pop(rank, None)
            if freeze is not None:
                back_at = max(back_at, freeze.start + freeze.length + self._startup_time)
            if name != "restart":
                self._cluster.downtimes.record_loss(rank, self._env.now if freeze is None else freeze.start)
            self._back_at[rank] = back_at
            self._cluster.event_log.end(("frozen", rank))
            self._cluster.event_log.begin(("down", rank), "fault", name, [self._cluster.nodes[rank].log])
            self._programs.crash(rank, reason, returns=math.isfinite(back_at), at_step=at_step)
            self._update_speed(rank)
        self._keep_down(rank, reason, back_at)

    def _keep_down(self, rank: int, reason: str, until: float) -> None:
        """Let a rank that is down return no sooner than `until` [s]."""
        was_returning = self._back_at[rank] < math.inf
        if was_returning and until == math.inf:
            self._programs.crash(rank, reason, returns=False)
        back_at = max(until, self._back_at[rank])
        self._back_at[rank] = back_at

        def restart() -> None:
            # Each overlapping outage schedules a restart; only the first one for the latest end takes effect.
            if self._back_at.get(rank) != back_at or rank in self._evicted:
                return
            del self._back_at[rank]
            self._cluster.event_log.end(("down", rank))
            self._programs.restart(rank)
            if self._cluster.nodes[rank].is_up:  # unless the run has ended
                self._cluster.downtimes.record_return(rank, self._env.now)
            self._programs.look()

        self._call_at(back_at, restart)

    def _freeze(self, rank: int, length: float, cause: str) -> None:
        now = self._env.now
        if rank in self._back_at:
            self._keep_down(rank, f"it has no heartbeat ({cause})", now + length)
        elif rank in self._frozen:
            # Overlapping freezes merge, because the heartbeat timeout runs from the start of the first.
            earlier = self._frozen[rank]
            total = now - earlier.start + length
            if total > earlier.length:
                self._schedule_thaw(rank, Outage(earlier.start, total), cause)
        elif self._programs.is_running(rank):
            self._cluster.event_log.begin(("frozen", rank), "fault", "freeze", [self._cluster.nodes[rank].log])
            self._programs.freeze(rank, returns=math.isfinite(length))
            self._update_speed(rank)
            self._schedule_thaw(rank, Outage(now, length), cause)

    def _schedule_thaw(self, rank: int, freeze: Outage, cause: str) -> None:
        """Let a frozen rank continue when the freeze ends, or declare the rank lost at the timeout."""
        self._frozen[rank] = freeze
        timeout = self._cluster.experiment.scenario.real.heartbeat_timeout

        def end() -> None:
            if self._frozen.get(rank) is not freeze:  # it has crashed meanwhile, or the freeze has grown longer
                return
            if freeze.length < timeout or not self._programs.is_running(rank):
                del self._frozen[rank]
                self._cluster.event_log.end(("frozen", rank))
                self._programs.thaw(rank)
                self._update_speed(rank)
            else:
                self._take_down(rank, "lost", f"no heartbeat for {TIME.format(timeout)} ({cause})", self._env.now)
            self._programs.look()

        self._call_at(freeze.start + min(freeze.length, timeout), end, is_loss=True)

    def _throttle(self, i: int, rank: int, length: float, factor: float) -> None:
        node = self._cluster.nodes[rank]
        factors = self._slowdowns.setdefault(rank, {})
        factors[i] = factor

        def recover() -> None:
            del factors[i]
            self._update_speed(rank)

        self._update_speed(rank)
        self._cluster.event_log.begin((i, rank), "fault", f"{factor:g}x slower", [node.log])
        self._end_later(length, (i, rank), recover)

    def _update_speed(self, rank: int) -> None:
        node = self._cluster.nodes[rank]
        factor = math.prod(self._slowdowns.get(rank, {}).values())
        node.processor.slow_down(factor if node.thaw is None else math.inf)

    def _cut_links(self, i: int, length: float, cause: str) -> None:
        fault = self._faults[i]
        source = self._first_source + i
        logs = [self._cluster.nodes[rank].log for rank in fault.ranks or ()]
        name = f"cut {', '.join(fault.links)}".strip()
        self._cluster.event_log.begin((i, LINK_TARGET), "fault", name, logs)
        if length == math.inf:
            self._permanent_cuts.update(self._links[i])
        self._cluster.partitions.record_cause(self._links[i], cause)
        self._conditions.set(source, self._links[i], LinkEffect(factor=0.0))
        self._end_later(length, (i, LINK_TARGET), lambda: self._conditions.set(source, self._links[i], NO_LINK_EFFECT))
