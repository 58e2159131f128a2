"""Run `psgdsim fidelity cluster_speedup --hosts` on hosts that `ip` and `tc` build, without psgdsim's emulator.

`shaped_hosts.py` builds them. Seven hosts cannot compute on two cores, so a gradient waits for a time per sample.
psgdsim is told neither that time nor any rate. The clusters are:

- `equal`: 4 Mbit/s, and 2 ms per sample.
- `slow_host`: the same, but the second host has half the rates and half the speed.
- `slow_uplinks`: 1 Mbit/s up, 40 Mbit/s down and 8 ms per sample. The server and the relay have 200 Mbit/s.

    python benchmarks/real/cluster_fidelity.py [--clusters equal,slow_host,slow_uplinks] [--workers 6] [--out DIR]
                                               [--set KEY=VALUES]

The same `--out` continues. Prints JSON.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from shaped_hosts import Host, Links, by_address, run_on  # noqa: E402
from timing import print_results  # noqa: E402

CLUSTERS = ("equal", "slow_host", "slow_uplinks")


def hosts_of(cluster: str, num_workers: int) -> dict[str, Host]:
    """Return the hosts by their addresses; the last one is for a server."""
    hosts = [Host(4, 4, 0.002)] * (num_workers + 1)
    if cluster == "slow_host":
        hosts[1] = Host(2, 2, 0.004)
    if cluster == "slow_uplinks":
        hosts = [*[Host(1, 40, 0.008)] * num_workers, Host(200, 200, 0.008, "server, relay")]
    return by_address(hosts)


def measure(hosts: dict[str, Host], folder: Path, changes: Sequence[str]) -> dict[str, Any]:
    """Return the errors on one cluster."""
    settings = [f"--set={each}" for each in ("plugins=[waiting_model]", "model={kind: waiting_mlp}", *changes)]
    command = ["fidelity", "cluster_speedup", *settings, "--hosts=hosts.yaml", "--out=fidelity", "--json"]
    found = json.loads(run_on(hosts, Links(), folder, ["-m", "psgdsim", *command]))
    errors: dict[str, dict[int, float]] = {}
    for point in found["points"]:
        if point["error"] is not None:
            errors.setdefault(point["method"], {})[point["world_size"]] = point["error"]
    largest = max((error for curve in errors.values() for error in curve.values()), key=abs)
    totals = {key: found[key] for key in ("median_error", "num_ordered_pairs", "num_wrong_pairs")}
    return {**totals, "largest_error": largest, "errors": errors}


def main() -> None:
    """Measure the clusters one after the other."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clusters", default=",".join(CLUSTERS))
    parser.add_argument("--workers", type=int, default=6)
    parser.add_argument("--out", type=Path)
    parser.add_argument("--set", action="append", default=[])
    options = parser.parse_args()
    names = options.clusters.split(",")
    if not set(names) <= set(CLUSTERS):
        parser.error(f"--clusters: expected some of {', '.join(CLUSTERS)}; got {options.clusters}")
    with tempfile.TemporaryDirectory() as scratch:
        out = (options.out or Path(scratch)).resolve()
        print_results({name: measure(hosts_of(name, options.workers), out / name, options.set) for name in names})


if __name__ == "__main__":
    main()
