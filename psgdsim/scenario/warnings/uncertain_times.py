"""Warnings about the two traffic patterns whose time a calibrated simulation misses by more than 15 %.

The thresholds and figures are from `benchmarks/real/cluster_fidelity.py`.
"""

from __future__ import annotations

from typing import Final

from psgdsim.base.output.wording import cli_or_python
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment

BUSY_UTILISATION: Final = 0.6
"""The utilisation from which connections that share a link slow each other down."""

MIN_BUSY_HOSTS: Final = 3

PARTLY_BUSY: Final = (0.3, 0.85)
"""Within these utilisations of a server's link, it matters whether the workers take turns."""


def uncertain_time_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if a simulation of measured hosts, which sets `network.burst`, depends on details of TCP."""
    if not (outcome.engine and outcome.links and experiment.scenario.network.burst) or experiment.world_size < 2:
        return None
    if _fills_links_both_ways(experiment, outcome):
        cause = "the broadcast fills the links both ways, so TCP may take up to 1.4 times as long"
    elif _may_take_turns(experiment, outcome):
        cause = "the workers may use the server's link together or in turn, which changes it by up to 40 %"
    else:
        return None
    command = cli_or_python("`psgdsim fidelity --hosts FILE`", "psgdsim.fidelity.compare_curves")
    return f"the time is uncertain: {cause}; {command} measures it"


def _fills_links_both_ways(experiment: Experiment, outcome: Outcome) -> bool:
    if experiment.scenario.strategy.parameters.get("algorithm") != "broadcast":
        return False
    loads = _two_way_utilisation(experiment, outcome, range(experiment.world_size))
    return sum(load > BUSY_UTILISATION for load in loads) >= MIN_BUSY_HOSTS


def _may_take_turns(experiment: Experiment, outcome: Outcome) -> bool:
    if not (experiment.strategy.num_servers and any(outcome.reports[-1].staleness)):
        return False
    low, high = PARTLY_BUSY
    loads = _two_way_utilisation(experiment, outcome, range(experiment.world_size, experiment.num_ranks))
    return low < max(loads) < high


def _two_way_utilisation(experiment: Experiment, outcome: Outcome, ranks: range) -> list[float]:
    """Return, for each host of `ranks`, the lower utilisation of uplink and downlink."""
    topology = experiment.topology.build(experiment.num_ranks)
    used = [pair for pair in zip(topology.links, outcome.links, strict=False) if pair[0].src != pair[0].dst]
    up = {link.src: report.utilisation for link, report in used}
    down = {link.dst: report.utilisation for link, report in used}
    hosts = {topology.hosts[topology.host_of(rank)] for rank in ranks}
    return [min(up.get(host, 0.0), down.get(host, 0.0)) for host in hosts]
