"""Record a finished collective on the timeline and on the links, with its disturbances where they have happened."""

from __future__ import annotations

from collections.abc import Collection

import numpy as np

from psgdsim.base.arrays.spans import divide_work, merge_spans, span_progress, spread_over_spans
from psgdsim.core.delay_causes import CollectiveDelay, DelayCauses
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.group_clock.in_flight import InFlightCollective
from psgdsim.sim.group_clock.link_states import NetworkState
from psgdsim.sim.network.max_min import Floats


def _link_seconds(collective: InFlightCollective, state: NetworkState) -> Floats:
    """Return the time that a collective needs of each link [s]; infinite if none of the link's flows can move."""
    cost = collective.cost
    seconds = cost.load.busy_at(state.bandwidth, collective.state.bandwidth)
    if state.partitions:
        open_links = np.concatenate([flows.link[~flows.are_cut_in(state)[flows.flow]] for flows in cost.flow_sets])
        seconds[np.setdiff1d(np.flatnonzero(cost.load.nbits), open_links)] = np.inf
    return seconds


def _pace(cost: CollectiveCostModel, link_seconds: Floats) -> float:
    """Return a collective's rough progress per second, given the time that it needs of each link [s]."""
    return float(1 / (max(cost.seconds.max() - cost.load.busy.max(initial=0), 1e-30) + link_seconds.max(initial=0)))


# --- the links ----------------------------------------------------------------------------------------------------


def record_on_links(collective: InFlightCollective, ends: Floats, stop: float, amount: float) -> None:
    """Count the share `amount` of a collective's load, up to the workers' `ends` or an earlier `stop` [s]."""
    usage, load = collective.cluster.usage, collective.cost.load
    end = float(ends.max())
    if not (collective.is_estimate and collective.is_disturbed(ends)) or end <= collective.starts.min():
        # What does not fit after the last entry was sent by the members that came earlier.
        begin = np.clip(end - load.busy.max(initial=0), collective.starts.min(), collective.starts.max())
        usage.add(load, min(begin, stop), min(end, stop), amount)
        return
    edges, seconds, shares = _link_progress(collective, ends)
    shares *= span_progress(stop, edges[:-1], edges[1:])[:, None]
    shares *= amount / np.maximum(shares.sum(axis=0), amount + 1e-30)
    edges = np.minimum(edges, stop)
    for start, until, share, busy in zip(edges, edges[1:], shares, seconds, strict=False):
        usage.add(load.part(share, busy), start, until)


def _link_progress(collective: InFlightCollective, ends: Floats) -> tuple[Floats, Floats, Floats]:
    """Split a collective's time into spans with constant conditions.

    Returns:
        The spans' edges [s], and for each span the `_link_seconds` and the share of each link's load.
    """
    conditions, cost = collective.conditions, collective.cost
    first, last = collective.starts.min(), ends.max()
    freezes = conditions.freezes_between(collective.starts, ends)
    changes = [interval.end for interval in conditions.intervals_between(first, last)]
    edges = np.unique(
        np.clip([first, collective.starts.max(), ends.min(), *changes, *freezes.start, *freezes.end], first, last)
    )
    seconds = np.array([_link_seconds(collective, conditions.interval_at(time).state) for time in edges[:-1]])
    paces = np.array([[_pace(cost, each)] for each in seconds])
    is_frozen = ((freezes.start <= edges[:-1, None]) & (edges[:-1, None] < freezes.end)).any(axis=1, keepdims=True)

    # A link's traffic stalls with the collective, unless the link's groups have ended too early for that.
    lengths = np.diff(np.clip(edges[:, None], *_link_spans(collective, ends)), axis=0)
    capacity = np.minimum(np.diff(edges)[:, None] / (seconds + 1e-30), 1.0)
    unhindered = np.minimum(lengths * max(paces.max(), _pace(cost, cost.load.busy)), capacity)
    return edges, seconds, divide_work(lengths * paces * ~is_frozen, unhindered, capacity)


def _link_spans(collective: InFlightCollective, ends: Floats) -> tuple[Floats, Floats]:
    """Return when the first group on each link is complete, and when the last one ends [s]."""
    groups, demand = collective.cost.groups, collective.cost.demand
    firsts, lasts = np.full((2, len(collective.cost.load.busy)), [[collective.starts.max()], [0.0]])
    np.minimum.at(firsts, demand.link, groups.group_max(collective.starts)[demand.group])
    np.maximum.at(lasts, demand.link, groups.group_max(ends)[demand.group])
    return firsts, lasts


# --- the timeline -------------------------------------------------------------------------------------------------


def record_on_timeline(collective: InFlightCollective, tag: str, ends: Floats) -> None:
    """Record a collective, with its delay against the best state of the links that it has met."""
    cost, delay = collective.cost, CollectiveDelay()
    timeline = collective.cluster.timeline
    if (
        collective.is_estimate
        and (timeline.is_recording or timeline.budget.has_faults)
        and collective.is_disturbed(ends)
    ):
        best = max(
            collective.conditions.intervals_between(collective.begin, float(ends.max())),
            key=lambda each: (_pace(cost, _link_seconds(collective, each.state)), -each.state.latency.sum()),
        )
        best_time = max(best.start, collective.begin)
        cost, delay = collective.cost_at(best_time), _delay_against(collective, best_time, ends)
    timeline.add_collective(tag, collective.ranks, cost, collective.starts, ends, delay)


def _delay_against(collective: InFlightCollective, best_time: float, ends: Floats) -> CollectiveDelay:
    """Return the time that disturbances have added, placed where they have happened."""
    conditions, starts, latest = collective.conditions, collective.starts, collective.cost.groups.group_max
    usual = collective.cluster.links.cost_state_at(best_time)
    intervals = list(conditions.intervals_between(float(starts.min()), float(ends.max())))
    intervals = [each for each in intervals if any(_network_causes(collective, usual, [each.state]))]
    # What has ended before the last entry counts only if nothing else explains the delay.
    intervals = [each for each in intervals if each.end > latest(starts).min()] or intervals
    freezes = conditions.freezes_between(starts, ends)
    causes = _network_causes(collective, usual, {usual, *(each.state for each in intervals)})._replace(
        frozen_ranks=np.unique(collective.ranks[freezes.position]).tolist(),
        has_random_delays=conditions.delays is not None,
    )
    spans = [(start, end) for start, end, _ in intervals]
    spans = merge_spans([*spans, *zip(freezes.start, freezes.end, strict=True)]) or [(0.0, np.inf)]

    seconds = latest(collective.base_timing.ends) - latest(starts)
    seconds *= collective.cost_at(best_time).seconds / np.maximum(collective.cost.seconds, 1e-30)
    seconds *= 1.0 if conditions.stretch is None else latest(conditions.stretch)
    delay = np.maximum(latest(ends) - latest(starts) - seconds, 0.0) * any(causes)
    return CollectiveDelay(str(causes), list(spread_over_spans(delay, spans, latest(starts), latest(ends))))


def _network_causes(
    collective: InFlightCollective, usual: NetworkState, states: Collection[NetworkState]
) -> DelayCauses:
    is_used = collective.cost.load.nbits > 0
    is_down = np.any([state.bandwidth == 0 for state in states], axis=0)
    is_slow = np.any([(each.bandwidth < usual.bandwidth) | (each.latency > usual.latency) for each in states], 0)
    links = collective.cluster.topology.links
    return DelayCauses(
        has_partition=any(state.partitions for state in states),
        down_links=[links[link].name for link in np.flatnonzero(is_used & is_down)],
        slow_links=[links[link].name for link in np.flatnonzero(is_used & is_slow & ~is_down)],
        has_background=any(is_used[source.links].any() for state in states for source, _ in state.background),
    )
