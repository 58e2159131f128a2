"""Whether a scenario may fail from a lost rank, by the rules of docs/faults.md and docs/elastic.md.

The rules are written down here a second time, from the scenario's keys, so that the simulator is not its own judge.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from psgdsim.base.errors import PeerLost, RankFailed
from psgdsim.base.units import TIME
from psgdsim.scenario import from_dict

HEARTBEAT_TIMEOUT = "10 s"


class Loss(NamedTuple):
    """The ranks that a fault can take out, whether they always come back, and whether that happens at random."""

    ranks: set[int]
    is_temporary: bool
    is_random: bool = False


def _can_outlast_timeout(scenario: dict[str, Any], event: dict[str, Any]) -> bool:
    timeout = TIME.parse(scenario.get("real", {}).get("heartbeat_timeout", HEARTBEAT_TIMEOUT))
    if "mttr" in event:
        return TIME.parse(event["mttr"]) > timeout / 30  # an exponential time is longer once in 10^13
    return "for" not in event or TIME.parse(event["for"]) >= timeout


def _loss(scenario: dict[str, Any], fault: dict[str, Any], num_ranks: int) -> Loss | None:
    if fault["kind"] == "availability":
        return Loss(set(range(scenario["world_size"])), is_temporary=True)
    if fault["kind"] == "crash" or (fault["kind"] == "freeze" and _can_outlast_timeout(scenario, fault)):
        ranks = {fault["rank"]} if "rank" in fault else set(range(num_ranks))
        is_temporary = bool({"restart_after", "restart_at_step", "for", "mttr"} & fault.keys())
        return Loss(ranks, is_temporary, is_random="mtbf" in fault)
    return None


def _has_long_cut(scenario: dict[str, Any]) -> bool:
    """Return whether links may be down for so long that the two sides lose each other. No restart mends that."""
    events = [*scenario.get("faults", []), *scenario.get("changes", [])]
    return any(event["kind"] in ("cut", "link_down") and _can_outlast_timeout(scenario, event) for event in events)


def _with_their_groups(ranks: set[int], strategy: dict[str, Any]) -> set[int]:
    size = max(strategy.get("replicas", 1), (strategy.get("shard") or {}).get("group") or 1)
    return {rank // size * size + place for rank in ranks for place in range(size)}


def _strategy_survives(scenario: dict[str, Any], losses: list[Loss]) -> bool:
    """Return whether the programs must get over some losses without a restart."""
    parameters = from_dict(scenario).strategy.parameters
    workers = set(range(scenario["world_size"]))
    lost = set().union(*(loss.ranks for loss in losses))
    gone = set().union(*(loss.ranks for loss in losses if not loss.is_temporary))
    late = {fault["rank"] for fault in scenario["faults"] if fault["kind"] == "join"}
    lost, gone, late = (_with_their_groups(ranks, scenario["strategy"]) for ranks in (lost, gone, late))
    if not lost <= workers or lost | late == workers:
        return False  # a server is lost, or no worker with the model is left
    if scenario["strategy"]["kind"] == "gradient_coding":
        return len(lost) <= parameters["stragglers"]
    if parameters.get("on_peer_loss") == "wait":
        return not gone
    if parameters.get("on_peer_loss") == "drop":
        return len(workers - gone) >= parameters.get("min_workers", 1)
    return False


def _restart_gives_up(scenario: dict[str, Any], losses: list[Loss], notes: str) -> bool:
    """Return whether a run has met one of the two limits of restarts, and had the keys to meet it."""
    if "max_time has passed before the first checkpoint" in notes:
        return "max_time" in scenario
    if "restarts have not reached the next checkpoint" in notes:
        return any(loss.is_random for loss in losses)
    return False


def may_fail(scenario: dict[str, Any], error: BaseException) -> bool:
    """Return whether an error is a loss that the scenario need not survive."""
    if not isinstance(error, PeerLost | RankFailed):
        return False
    if _has_long_cut(scenario) or "max_time has passed before the first step" in str(error):
        return True
    num_ranks = from_dict(scenario).num_ranks
    losses = [loss for fault in scenario.get("faults", []) if (loss := _loss(scenario, fault, num_ranks))]
    if not losses or _strategy_survives(scenario, losses):
        return False
    has_restarts = "checkpoint" in scenario and scenario["checkpoint"].get("restart", True)
    if has_restarts and all(loss.is_temporary for loss in losses):
        return _restart_gives_up(scenario, losses, " ".join(getattr(error, "__notes__", ())))
    return True
