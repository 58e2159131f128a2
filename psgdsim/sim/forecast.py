"""Announce, before a slow simulation, the scenario key responsible and the estimated duration.

One round on the group clock, with unlimited links, counts the collectives and kernels of a program. The costs below
were measured on one core of an AMD EPYC.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import replace
from typing import Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.units import time_text
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.core.network_model import NetworkModel
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.trace import MAX_EVENTS
from psgdsim.scenario.disturbances.changes import BackgroundLoad
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.collectives.dispatcher import FEW_MEMBERS
from psgdsim.sim.collectives.frames import ALL_TO_ALLS
from psgdsim.sim.collectives.routes import GroupRouteCache
from psgdsim.sim.group_clock.cluster import CallCounts
from psgdsim.sim.group_clock.costs.schedules import SCHEDULED_PATTERNS
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.network.network import SimNetwork
from psgdsim.strategies.symmetric import Symmetric
from psgdsim.topologies.star import star

MESSAGE_COST: Final = 1e-4
KERNEL_COST: Final = 2e-5
ARRAY_COST: Final = 6e-5
"""CPU seconds: of a message, of a call of a kernel, and of each array of the model in a step of a rank."""

VALUES_FACTOR: Final = 3
"""How many times as much these cost at least if the arrays have values."""

SLOW_RUN_SECONDS: Final = 10.0
"""A run that takes longer is announced [s]."""

EVERY_PROGRAM: Final = "the program of every rank"

ROUNDS_TO_REPEAT: Final = 4
"""The rounds that are simulated if all others can be skipped."""


def slow_run_notice(experiment: Experiment, obstacle: str, *, is_clock: bool = False) -> str | None:
    """Return a notice if an event-driven run will be slow; the key `obstacle` ruled out the group clock.

    With `is_clock`, the events only give the times of a vectorized run.
    """
    num_steps = _num_simulated_steps(experiment)
    if (count := experiment.strategy.steps.num_messages) is not None:
        return _dense_method_notice(experiment, count(experiment.world_size), num_steps)
    if experiment.world_size <= FEW_MEMBERS or num_steps == math.inf:
        return None
    has_values = experiment.task.model.facts.has_values and not is_clock
    if has_values and not isinstance(experiment.strategy.worker, Symmetric):
        return None
    num_arrays = len(experiment.clock_task.backward.leaf_nbytes)
    # At worst, each array has a ring of its own.
    if 2 * experiment.world_size**2 * num_arrays * num_steps * MESSAGE_COST < SLOW_RUN_SECONDS:
        return None

    return _events_notice(experiment, obstacle, num_steps, is_clock=is_clock)


def _events_notice(experiment: Experiment, obstacle: str, num_steps: float, *, is_clock: bool) -> str | None:
    rank_rounds = experiment.world_size * num_steps / experiment.strategy.steps.period
    messages, num_kernels = _count_round(experiment)
    num_messages = rank_rounds * messages.total()
    if is_clock and experiment.changes and fast_paths.is_symmetric(experiment):
        num_messages = max(num_messages, experiment.world_size**2)  # the rest of a ring that meets a change
    seconds = MESSAGE_COST * num_messages
    if experiment.scenario.trace == "full":  # writing a message's two events takes as long again
        seconds += MESSAGE_COST * min(num_messages, MAX_EVENTS / 2)
    if is_clock or not experiment.task.model.facts.has_values:
        num_arrays = len(experiment.clock_task.backward.leaf_nbytes)
        seconds += rank_rounds * (KERNEL_COST * num_kernels + ARRAY_COST * num_arrays * _num_unskipped(experiment))
    if seconds < SLOW_RUN_SECONDS:
        return None
    if obstacle == fast_paths.NEEDS_ESTIMATE:
        return f"exact times take about {time_text(seconds, digits=1)} to simulate; execution: estimated is quicker"
    key = obstacle or max(messages, key=messages.__getitem__, default="strategy")
    rounded = float(f"{num_messages:.1g}")
    work = f"some {rounded:,.0f} single messages" if num_messages else EVERY_PROGRAM
    return f"because of {key}, this run simulates {work}; that takes about {time_text(seconds, digits=1)}"


def _dense_method_notice(experiment: Experiment, num_messages: int, num_steps: float) -> str | None:
    """Return the notice for a method that declares its messages per step, and may train many models at once."""
    num_models = len(experiment.strategy.models.seed_offsets(experiment.world_size))
    num_updates = num_models * experiment.world_size
    work = f"{num_messages:,} messages and {num_updates:,} updates of a model in each step"
    return least_time_notice(experiment, "strategy", work, num_steps * num_messages, num_steps * num_updates)


def least_time_notice(experiment: Experiment, key: str, work: str, messages: float, updates: float) -> str | None:
    """Return the notice for a run with at least this many messages and updates of a model, if it is slow."""
    seconds = MESSAGE_COST * messages + ARRAY_COST * len(experiment.clock_task.backward.leaf_nbytes) * updates
    seconds *= VALUES_FACTOR if experiment.task.model.facts.has_values else 1
    if not SLOW_RUN_SECONDS <= seconds < math.inf:
        return None
    return f"because of {key}, this run simulates {work}; that takes at least {time_text(seconds, digits=1)}"


def _may_skip(experiment: Experiment) -> bool:
    return not experiment.task.model.facts.has_values and fast_paths.SKIPPING.applies(experiment)


def _num_unskipped(experiment: Experiment) -> int:
    """Return the number of steps per round that a rank's program does not skip."""
    period = experiment.strategy.steps.period
    return min(2, period) if _may_skip(experiment) and experiment.strategy.models.shard is None else period


def _num_simulated_steps(experiment: Experiment) -> float:
    tcp = experiment.network.tcp_model
    if not (_may_skip(experiment) and experiment.compute.is_steady) or (tcp is not None and tcp.slow_start):
        return experiment.expected_steps
    if any(fault.when.mtbf or fault.outages for fault in experiment.faults):  # few steps lie between them
        return experiment.expected_steps
    watched = ROUNDS_TO_REPEAT * (1 + len(experiment.faults)) * experiment.strategy.steps.period
    return min(experiment.expected_steps, experiment.timeline_steps + watched)


def _count_round(experiment: Experiment) -> tuple[Counter[str], int]:
    """Return a rank's single messages per round, by responsible scenario key, and the rank's kernel count."""
    period = experiment.strategy.steps.period
    counts = _probe_call_counts(experiment)
    if counts is None:  # gossip sends between 2 and 2 lg N
        return Counter(strategy=experiment.world_size.bit_length()), 10 * period
    topology = experiment.topology.build(experiment.num_ranks)
    routes = GroupRouteCache(SimNetwork(VirtualClock(), topology, experiment.network))
    messages: Counter[str] = Counter()
    for exchange, num in counts.exchanges.items():
        if key := _no_shortcut_key(experiment, routes, exchange):
            messages[key] += num * _num_messages(exchange)
        if (ring := _ring_of_leaders(exchange)) and (key := _no_shortcut_key(experiment, routes, ring)):
            messages[key] += num * ring.num_phases // exchange.group_size
    return messages, counts.num_kernels * _num_unskipped(experiment) // period


def _probe_call_counts(experiment: Experiment) -> CallCounts | None:
    if not isinstance(experiment.strategy.worker, Symmetric):
        return None
    scenario = experiment.scenario.model_copy(
        update={"trace": "off", "checkpoint": None, "network": NetworkModel(tcp="none")}
    )
    task = experiment.clock_task.derived(schedule=Schedule(1, experiment.strategy.steps.period))
    compute = replace(experiment.compute, is_steady=False)  # so that no step is skipped
    plain = replace(experiment, scenario=scenario, task=task, compute=compute, topology=star(None, 0.0))
    run = GroupClockRun(replace(plain, faults=(), changes=(), large=None, resumed=None), on_estimate=lambda _: None)
    try:
        return run.call_counts if run.run(keeps_series=False, is_checked=False).error is None else None
    except EngineNotApplicable:
        return None


def _num_messages(exchange: CollectiveSpec) -> int:
    """Return about how many messages a member sends on average, except in a ring of leaders."""
    num_levels = len(exchange.ranks).bit_length() - 1
    by_pattern = {
        CollectivePattern.BROADCAST: 1,
        CollectivePattern.TREE_ALL_REDUCE: 2,
        CollectivePattern.LEADER_ALL_REDUCE: 2,
        CollectivePattern.PIPELINED_TREE_ALL_REDUCE: 4 * exchange.segments,
        CollectivePattern.RECURSIVE_DOUBLING_ALL_REDUCE: num_levels,
        CollectivePattern.HALVING_DOUBLING_ALL_REDUCE: 2 * num_levels,
        CollectivePattern.DIRECT_ALL_REDUCE: 2 * (len(exchange.ranks) - 1),
    }
    return 1 if exchange.chunk is not None else by_pattern.get(exchange.pattern, exchange.num_phases)


def _ring_of_leaders(exchange: CollectiveSpec) -> CollectiveSpec | None:
    if exchange.pattern is not CollectivePattern.LEADER_ALL_REDUCE or len(exchange.ranks) <= exchange.group_size:
        return None
    return CollectiveSpec(CollectivePattern.RING_ALL_REDUCE, exchange.ranks[:: exchange.group_size])


def _no_shortcut_key(experiment: Experiment, routes: GroupRouteCache, exchange: CollectiveSpec) -> str:
    """Return the key that forces a collective to send individual messages; empty if there is none."""
    tcp = experiment.network.tcp_model
    if exchange.chunk is not None:
        return "strategy.shard" if experiment.strategy.models.shard else ""
    if exchange.pattern in SCHEDULED_PATTERNS:  # only the group clock has a model of these
        return "strategy"
    if tcp is not None and (tcp.slow_start or tcp.cross_traffic or not (tcp.fair or exchange.pattern.is_ring)):
        return "network.tcp"
    if routes.ring_routes(exchange.ranks) is None:
        loopback = experiment.scenario.hosts.link_within
        return "hosts.loopback" if loopback.bandwidth and not loopback.per_rank else "topology"
    return fast_paths.SHORTCUTS.blocking_key(experiment) or _other_no_shortcut_key(experiment, routes, exchange)


def _other_no_shortcut_key(experiment: Experiment, routes: GroupRouteCache, exchange: CollectiveSpec) -> str:
    if experiment.large is not None and experiment.needs_order:
        return "timed_as with faults or on_peer_loss"
    if any(isinstance(change, BackgroundLoad) for change in experiment.changes):
        return "changes"
    if routes.shares_copies(exchange):
        return "topology.multicast"
    # A few members tell whether the links form a star; all of them would take a quadratic time.
    sample = exchange.ranks[:: max(1, len(exchange.ranks) // FEW_MEMBERS)]
    fits = exchange.pattern.is_ring or (
        exchange.pattern in ALL_TO_ALLS and routes.star(sample) and routes.star(exchange.ranks[:3])
    )
    return "" if fits and len(exchange.ranks) > FEW_MEMBERS else "strategy"
