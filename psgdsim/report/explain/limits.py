"""The main bottleneck of a run, shared by `explain` and reports."""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.file_list import checked, suppress_unless_damaged
from psgdsim.report.explain.causes import (
    CODE_CHEAPLY,
    COMPUTE_LESS,
    REDUNDANCY,
    RELAY_COPIES,
    RELIEVE_RELAY,
    SEND_LESS,
    SEND_LESS_OFTEN,
    SKIP_STRAGGLERS,
    advice_text,
)
from psgdsim.report.explain.explanation import Bound, explain
from psgdsim.report.explain.records import load_advisor, read_run_trace, stored_network
from psgdsim.report.metrics import worker_seconds
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.summary import redundancy_factor
from psgdsim.runs.results.timeline import TRACE_FILE, LostTimeline, is_deferred
from psgdsim.scenario.stored import scenario_data

MIN_DOMINANT_SHARE: Final = 0.5
"""An estimate without a timeline names a bottleneck only above this fraction of the time."""

MAX_CACHED: Final = 1024

_limits: dict[Hashable, tuple[str, Bound] | None] = {}


def main_bottleneck(run: StoredRun) -> tuple[str, Bound] | None:
    """Return the goal of the advice and the main bottleneck, from a run's critical path or else from its totals."""
    with suppress(OSError), suppress_unless_damaged():
        return _traced_bottleneck(run)
    return _estimated_bottleneck(run)


def _estimated_bottleneck(run: StoredRun) -> tuple[str, Bound] | None:
    largest = max(_estimate_bottlenecks(run), key=lambda bound: bound.part)
    goal = largest.advice
    return (goal, largest._replace(advice=_goal_advice(run, goal))) if largest.part > MIN_DOMINANT_SHARE else None


def _goal_advice(run: StoredRun, goal: str) -> str:
    with suppress(PsgdsimError, OSError):  # scenario.yaml is missing or damaged
        return load_advisor(run).advice(goal)
    return advice_text(goal)


def _traced_bottleneck(run: StoredRun) -> tuple[str, Bound] | None:
    """Return the critical path's bottleneck, cached. Reuses the tables of `run`, which are slow to read."""
    key = _timeline_key(run)
    with suppress(KeyError):
        return _limits[key]
    if len(_limits) >= MAX_CACHED:
        _limits.clear()
    try:
        trace = read_run_trace(run)
    except LostTimeline:  # finding that out again would take another simulation
        return _limits.setdefault(key, _estimated_bottleneck(run))
    limit = explain(replace(trace, advice=lambda goal: goal)).limit
    return _limits.setdefault(key, limit and (limit.advice, limit._replace(advice=trace.advice(limit.advice))))


def _timeline_key(run: StoredRun) -> Hashable:
    """Return what identifies a run's timeline; one simulation serves all learning rates that have left it unchanged."""
    if not is_deferred(run.folder):
        return run.folder.absolute(), checked(run.folder / TRACE_FILE).stat().st_mtime_ns, run.summary["steps"]
    settings = scenario_data(run.folder)
    untuned = {**settings, "optimizer": {**settings["optimizer"], "learning_rate": None}}
    return repr([untuned, *map(run.summary.get, ("status", "steps", "time_s", "bytes"))])


def _link_bottleneck(run: StoredRun, name: str, part: float) -> Bound:
    network = stored_network(run, {}) if "link_total" in run.summary.get("bytes", ()) else None
    if network is not None and name in network.relay_links:
        return Bound(f"{RELAY_COPIES} on {network.relay_links[name]}", part, 0, RELIEVE_RELAY)
    return Bound(f"link {name}", part, 0, SEND_LESS)


def _estimate_bottlenecks(run: StoredRun) -> list[Bound]:
    """Divide the time in which workers compute nothing new: the busiest link takes its share first.

    The `advice` of each bound holds only the goal of the advice.
    """
    summary, seconds = run.summary, worker_seconds(run)
    total = sum(seconds.values()) or 1.0
    transfer, wait, encode = (seconds[name] / total for name in ("transfer", "wait", "encode"))
    redundant = seconds["compute"] / total * (1 - 1 / redundancy_factor(summary))
    bounds = [Bound("coding", encode, 0, CODE_CHEAPLY), Bound(REDUNDANCY, redundant, 0, COMPUTE_LESS)]
    if not summary["links"]:  # real mode measures none
        return [*bounds, Bound("messages", transfer, 0, SEND_LESS), Bound("slower ranks", wait, 0, SKIP_STRAGGLERS)]
    name, link = max(summary["links"].items(), key=lambda item: item[1]["utilisation"])
    in_turn = 2 if "num_servers" in summary and "histogram" not in summary["staleness"] else 1  # up, then down
    sending = min(in_turn * link["utilisation"], transfer + wait)
    return [
        *bounds,
        _link_bottleneck(run, name, sending),
        Bound("latency of messages", transfer - sending, 0, SEND_LESS_OFTEN),
        Bound("slower ranks", min(wait, transfer + wait - sending), 0, SKIP_STRAGGLERS),
    ]
