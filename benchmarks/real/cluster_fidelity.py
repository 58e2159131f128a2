"""Run `psgdsim fidelity cluster_speedup --hosts` on hosts that `ip` and `tc` build, without psgdsim's emulator.

The hosts are network namespaces on one bridge, with a token bucket in each direction and the kernel's TCP. The
coordinator is on a further one, and a script that enters a namespace stands in for ssh. Seven hosts cannot compute on
two cores, so a gradient waits for a time per sample. psgdsim is told neither that time nor any rate. Needs Linux,
`unshare`, `ip` and `tc`. The clusters are:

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
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from timing import print_results  # noqa: E402

CLUSTERS = ("equal", "slow_host", "slow_uplinks")
LOGIN = "10.66.0.100"

SSH = f"""#!/bin/sh
shift $(($# - 2))
SSH_CONNECTION="{LOGIN} 1 $1 22" exec ip netns exec "$1" sh -c "$2"
"""


class Host(NamedTuple):
    """A machine, with its rates [Mbit/s]."""

    uplink: float
    downlink: float
    seconds_per_sample: float
    role: str = "worker"


def hosts_of(cluster: str, num_workers: int) -> dict[str, Host]:
    """Return the hosts by their addresses; the last one is for a server."""
    hosts = [Host(4, 4, 0.002)] * (num_workers + 1)
    if cluster == "slow_host":
        hosts[1] = Host(2, 2, 0.004)
    if cluster == "slow_uplinks":
        hosts = [*[Host(1, 40, 0.008)] * num_workers, Host(200, 200, 0.008, "server, relay")]
    return {f"10.66.0.{number}": host for number, host in enumerate(hosts, 1)}


def bucket(rate: float) -> str:
    """Return a queue that sends two packets at once, or those of a millisecond."""
    return f"root tbf rate {rate}mbit burst {max(3100, round(125 * rate))} limit 2mb"


def wiring(hosts: dict[str, Host]) -> Iterator[str]:
    """Yield the shell commands that build the hosts; a namespace has the name of its address."""
    yield "mount -t tmpfs none /run"
    yield "ip netns attach switch $$"  # or the bridge would end with this shell
    yield "ip link add switch up type bridge"
    for port, (address, host) in enumerate(hosts.items()):
        yield f"ip netns add {address}"
        yield f"ip link add port{port} up master switch type veth peer name eth0 netns {address}"
        yield f"ip -n {address} address add {address}/24 dev eth0"
        yield f"ip -n {address} link set eth0 up"
        yield f"ip -n {address} link set lo up"
        yield f"tc qdisc add dev port{port} {bucket(host.downlink)}"
        yield f"tc -n {address} qdisc add dev eth0 {bucket(host.uplink)}"


def run_on(hosts: dict[str, Host], folder: Path, arguments: Sequence[str]) -> str:
    """Run a command of psgdsim with `--hosts` on the login node of a new cluster, and return its output."""
    entries = [
        {"name": address, "role": host.role, "environment": {"SECONDS_PER_SAMPLE": host.seconds_per_sample}}
        for address, host in hosts.items()
    ]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "hosts.yaml").write_text(json.dumps(entries), encoding="utf-8")
    (folder / "ssh").write_text(SSH, encoding="utf-8")
    (folder / "ssh").chmod(0o755)
    script = "\n".join([*wiring({LOGIN: Host(4, 4, 0), **hosts}), f'exec ip netns exec {LOGIN} "$@"'])
    command = [sys.executable, "-m", "psgdsim", *arguments, "--hosts", "hosts.yaml"]
    paths = {"PATH": f"{folder}:{os.environ['PATH']}", "PYTHONPATH": f"{HERE}:{HERE.parents[1]}"}
    private = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-ec", script, "sh"]
    return subprocess.check_output([*private, *command], cwd=folder, env=os.environ | paths, text=True)


def measure(hosts: dict[str, Host], folder: Path, changes: Sequence[str]) -> dict[str, Any]:
    """Return the errors on one cluster."""
    settings = [f"--set={each}" for each in ("plugins=[waiting_model]", "model={kind: waiting_mlp}", *changes)]
    found = json.loads(run_on(hosts, folder, ["fidelity", "cluster_speedup", *settings, "--out=fidelity", "--json"]))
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
