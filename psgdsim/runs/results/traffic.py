"""The byte counts of a run: the bytes sent by the programs, and the bytes on the hosts' links."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Literal

from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment

NOTABLE_CONTROL_SHARE: Final = 0.1
"""The share of extra bytes on the links at which checkpoints slow a run."""


def traffic_entries(experiment: Experiment, mode: str, outcome: Outcome) -> dict[str, Any]:
    """Return the summary's `bytes`, and the machine of a relay that has copied between machines."""
    counts = _byte_counts(experiment, mode, outcome)
    has_copied = outcome.relay is not None and counts["relay_total"] and "link_total" in counts
    return {"bytes": counts, **({"relay": outcome.relay} if has_copied else {})}


def checkpoint_note(summary: Mapping[str, Any], scenario: Mapping[str, Any]) -> str | None:
    """Return a note if a real run's checkpoints took a notable share of the hosts' links."""
    counts = summary.get("bytes") or {}
    if summary.get("mode") != "real" or not scenario.get("checkpoint") or not counts.get("link_total"):
        return None
    share = counts["control_total"] / counts["link_total"]
    if share < NOTABLE_CONTROL_SHARE:
        return None
    return f"checkpoints and other control traffic added {share:.0%} to the hosts' bytes, and delayed their messages"


def _byte_counts(experiment: Experiment, mode: str, outcome: Outcome) -> dict[str, Any]:
    reported, lost = {report.rank: report.sent_nbytes for report in outcome.reports}, outcome.lost_nbytes
    sent = [reported.get(rank, 0) + lost.get(rank, 0) for rank in sorted(reported | lost)]
    on_links = _real_link_bytes(experiment, outcome) if mode == "real" else _simulated_link_bytes(experiment, outcome)
    return {
        "sent": sent,
        "total": sum(sent),
        "payload_total": _sum_counter(outcome, "payload_nbytes"),
        "control_total": outcome.lost_control_nbytes + sum(report.control_nbytes for report in outcome.reports),
        "relay_total": sum(report.relay_nbytes for report in outcome.reports),
        **({"link_total": on_links} if on_links else {}),
    }


def _sum_counter(outcome: Outcome, count: Literal["payload_nbytes", "remote_nbytes"]) -> int:
    """Sum a counter over all ranks; estimate a lost process from the same rank's report, or else the first."""
    reported: int = sum(getattr(report, count) for report in outcome.reports)
    shares = {
        report.rank: getattr(report, count) / report.sent_nbytes for report in outcome.reports if report.sent_nbytes
    }
    usual = next(iter(shares.values()), 0.0)
    lost: float = sum(nbytes * shares.get(rank, usual) for rank, nbytes in outcome.lost_nbytes.items())
    return reported + round(lost)


def _real_link_bytes(experiment: Experiment, outcome: Outcome) -> int | None:
    """Return the bytes sent between machines; None if psgdsim's sockets cannot count that traffic."""
    real = experiment.scenario.real
    return _sum_counter(outcome, "remote_nbytes") if real.collectives == "tcp" and real.emulate == "none" else None


def _simulated_link_bytes(experiment: Experiment, outcome: Outcome) -> int | None:
    """Return the bytes that left the hosts if a host is the relay; otherwise None, as the programs sent all."""
    if not (experiment.scenario.hosts.kinds and any(report.relay_nbytes for report in outcome.reports)):
        return None
    topology = experiment.topology.build(experiment.num_ranks)
    if topology.relay_host is None:
        return None
    hosts = set(topology.hosts)
    outgoing = {link.name for link in topology.links if link.src in hosts and link.dst != link.src}
    return sum(link.nbytes for link in outcome.links if link.name in outgoing)
