"""Concurrent real runs on disjoint groups of the machines in a hosts file.

No machine is in two groups: runs that shared a machine's cores, devices and link would distort each other's timings.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from statistics import fmean

from psgdsim import scenario
from psgdsim.real.control.peering import NUM_PORTS
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.placement import place_ranks


def next_job(hosts: HostsFile, waiting: Iterable[SweepJob], running: Iterable[SweepJob]) -> SweepJob | None:
    """Return the first waiting job that fits on the free machines, with hosts assigned; None if no job fits."""
    busy = {host.name for job in running if job.hosts is not None for host in job.hosts.hosts}
    if busy and (hosts.is_pinned or hosts.has_roles):  # every run wants the same machines
        return None
    if hosts.is_pinned:
        return next((job._replace(hosts=hosts) for job in waiting), None)
    free = replace(hosts, hosts=tuple(host for host in hosts.hosts if host.name not in busy))
    room = sum(host.num_slots for host in free.hosts)
    job = next((job for job in waiting if job.num_ranks <= room), None)
    if job is None:
        return None
    names = {host.name for host in place_ranks(scenario.from_dict(json.loads(job.text)), free)}
    group = replace(free, hosts=tuple(host for host in free.hosts if host.name in names or host is hosts.relay))
    return job._replace(hosts=group, text=_with_port_range(job.text))


def estimate_concurrency(hosts: HostsFile, jobs: Sequence[SweepJob]) -> float:
    """Estimate how many of these jobs run concurrently."""
    if hosts.is_pinned or hosts.has_roles:
        return 1.0
    return sum(host.num_slots for host in hosts.hosts) / fmean(job.num_ranks for job in jobs)


def _with_port_range(text: str) -> str:
    """Give the coordinator the same port range as the ranks, because all coordinators run on this machine."""
    data = json.loads(text)
    port = data["real"]["port"]
    if isinstance(port, int) and port:
        data["real"]["port"] = f"{port}..{min(port + NUM_PORTS, 2**16) - 1}"
    return json.dumps(data, ensure_ascii=False)
