"""Hosts that `ip` and `tc` build, without psgdsim's emulator, and commands that run on them.

The hosts are network namespaces on one bridge, with a token bucket in each direction and the kernel's TCP. The
coordinator is on a further one, and a script that enters a namespace stands in for ssh. Needs Linux, `unshare`, `ip`
and `tc`; a latency also needs VDE's `vde_switch` and `wirefilter`.
"""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
LOGIN = "10.66.0.100"
CAPABILITY_VERSION = 0x20080522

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


class Links(NamedTuple):
    """What all links have in common.

    Attributes:
        queue: the capacity of each queue [kB].
        latency: the one-way delay between two hosts [ms].
        congestion: the hosts' default congestion control; None for this machine's.
    """

    queue: int = 2048
    latency: float = 0.0
    congestion: str | None = None


def by_address(hosts: Sequence[Host]) -> dict[str, Host]:
    """Give the hosts addresses."""
    return {f"10.66.0.{number}": host for number, host in enumerate(hosts, 1)}


def _bucket(rate: float, links: Links) -> str:
    """Return a queue that sends two packets at once, or those of a millisecond."""
    return f"root tbf rate {rate}mbit burst {max(3100, round(125 * rate))} limit {links.queue}kb"


def _delay(port: int, milliseconds: float) -> Iterator[str]:
    """Yield the commands that put a delay, in both directions, between a host's port and the switch."""
    yield f"ip link add near{port} up type bridge"
    yield f"ip link set port{port} master near{port}"
    for tap, bridge in ((f"inner{port}", f"near{port}"), (f"outer{port}", "switch")):
        yield f"ip tuntap add {tap} mode tap"
        yield f"ip link set {tap} up master {bridge}"
    quiet = f"</dev/null >/run/vde{port}.log 2>&1"
    yield f"vde_switch --daemon --hub --tap inner{port} --sock /run/vde{port} {quiet}"
    yield f"setsid -f sh -c 'sleep infinity | wirefilter -v /run/vde{port}:tap://outer{port} -d {milliseconds}' {quiet}"


def _wiring(hosts: dict[str, Host], links: Links) -> Iterator[str]:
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
        yield f"tc qdisc add dev port{port} {_bucket(host.downlink, links)}"
        yield f"tc -n {address} qdisc add dev eth0 {_bucket(host.uplink, links)}"
        if links.congestion is not None:  # a namespace's sysctl takes only what the machine allows all users
            yield f"ip -n {address} route change 10.66.0.0/24 dev eth0 congctl {links.congestion}"
        if links.latency and address != LOGIN:
            yield from _delay(port, links.latency / 2)


def run_on(hosts: dict[str, Host], links: Links, folder: Path, arguments: Sequence[str]) -> str:
    """Run Python in a folder on the login node of a new cluster, and return its output; `hosts.yaml` is there."""
    entries = [
        {"name": address, "role": host.role, "environment": {"SECONDS_PER_SAMPLE": host.seconds_per_sample}}
        for address, host in hosts.items()
    ]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "hosts.yaml").write_text(json.dumps(entries), encoding="utf-8")
    (folder / "ssh").write_text(SSH, encoding="utf-8")
    (folder / "ssh").chmod(0o755)
    # The links must not wait for a core while ranks compute.
    script = "\n".join([*_wiring({LOGIN: Host(4, 4, 0), **hosts}, links), f'ip netns exec {LOGIN} nice -n 15 "$@"'])
    paths = {"PATH": f"{folder}:{os.environ['PATH']}", "PYTHONPATH": f"{HERE}:{HERE.parents[1]}"}
    # The delays' processes end with the namespace of process ids.
    private = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*private, "sh", "-ec", script, "sh", sys.executable, *arguments]
    return subprocess.check_output(command, cwd=folder, env=os.environ | paths, text=True)


def enter_host(address: str) -> None:
    """Move this process, which `run_on` has started or which descends from one, to a host, as an ordinary user."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/run/netns", address).open("rb") as namespace:
        has_entered = libc.setns(namespace.fileno(), 0) == 0
    no_capabilities = (ctypes.c_uint32 * 6)()
    if not has_entered or libc.capset((ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0), no_capabilities):
        raise OSError(ctypes.get_errno(), f"cannot enter the host {address}")
