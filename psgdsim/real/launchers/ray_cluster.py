"""The nodes of a Ray cluster as the machines of a run: an actor on each takes the place of ssh.

As a program, this module lists the nodes, or forwards the standard streams of a command on one node. So Ray
is handed a command line and bytes, and stays out of the coordinator's process.
"""

from __future__ import annotations

import contextlib
import importlib.util
import json
import os
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.libraries.extras import install_command
from psgdsim.base.system.platforms import require_unix
from psgdsim.base.system.processes import module_command
from psgdsim.scenario.cluster.hosts import Host, HostsFile, load_hosts

NAME: Final = "ray"
"""The value given in place of a hosts file."""

RAY_TIMEOUT: Final = 45
"""How long Ray may take to answer, and to find room on a node [s]."""

_MODULE: Final = "psgdsim.real.launchers.ray_cluster"
_READ_NBYTES: Final = 2**16


def is_job(variables: Mapping[str, str]) -> bool:
    """Whether an environment belongs to a command started by `ray job submit`."""
    return "RAY_JOB_CONFIG_JSON_ENV_VAR" in variables


def find_hosts(source: str | os.PathLike[str]) -> HostsFile:
    """Return the machines of a hosts file, or the nodes of the Ray cluster (local or at `RAY_ADDRESS`).

    Raises:
        ScenarioError: the file is not valid, or there is no such cluster.
    """
    if not isinstance(source, str | os.PathLike):
        raise ScenarioError(f"hosts: expected the path of a file with the machines; got {source!r}")
    require_unix(f"hosts {source}", "real.processes: manual")
    if str(source) != NAME:
        return load_hosts(source)
    if importlib.util.find_spec("ray") is None:
        raise ScenarioError(f"--hosts ray: Ray is not installed: {install_command('ray')}")
    try:
        ended = subprocess.run(  # noqa: S603 - this interpreter
            module_command(_MODULE), capture_output=True, text=True, timeout=RAY_TIMEOUT, check=True
        )
    except subprocess.SubprocessError:
        where = os.environ.get("RAY_ADDRESS", "this machine")
        raise ScenarioError(f"--hosts ray: no cluster answers at {where}; `ray status` has to work here") from None
    return hosts_from_nodes(json.loads(ended.stdout.splitlines()[-1]))


def hosts_from_nodes(nodes: Sequence[Mapping[str, Any]]) -> HostsFile:
    """Convert the result of `ray.nodes` to hosts, with a rank per GPU, or per core if the cluster has no GPUs."""
    alive = sorted(
        (node for node in nodes if node["Alive"]), key=lambda node: (node["NodeManagerHostname"], node["NodeID"])
    )
    unit = "GPU" if any(node["Resources"].get("GPU", 0) >= 1 for node in alive) else "CPU"
    names, hosts = Counter[str](), []
    for node in (node for node in alive if node["Resources"].get(unit, 0) >= 1):
        name = node["NodeManagerHostname"]
        names[name] += 1
        if names[name] > 1:
            name += f"-{names[name]}"
        ranks = int(node["Resources"][unit])
        hosts.append(Host(name=name, address=node["NodeManagerAddress"], ranks=ranks, ray_node=node["NodeID"]))
    if not hosts:
        raise ScenarioError("--hosts ray: expected a node with a core or a GPU; the cluster has none")
    return HostsFile(NAME, tuple(hosts))


def node_command(node: str, num_ranks: int, script: str) -> list[str]:
    """Return the command that runs a shell script on a node and reserves resources for the given number of ranks."""
    return module_command(_MODULE, node, num_ranks, script)


class Shell:
    """The actor: a script, whose standard input ends when the actor does."""

    def __init__(self, script: str, connection: str) -> None:
        variables = {**os.environ, "SSH_CONNECTION": connection}  # from where, and to where
        if variables.get("CUDA_VISIBLE_DEVICES") == "":  # a restarted rank reuses the original reservation
            del variables["CUDA_VISIBLE_DEVICES"]
        pipe = subprocess.PIPE
        self._process: Any = subprocess.Popen(  # noqa: S603 - the user's own command
            ["/bin/sh", "-c", script], stdin=pipe, stdout=pipe, stderr=pipe, env=variables
        )

    def write(self, data: bytes) -> None:
        """Write to the script's standard input; empty data closes the stream."""
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(data)
            (self._process.stdin.flush if data else self._process.stdin.close)()

    def read(self, stream: str) -> bytes:
        """Return the next bytes of `stdout` or `stderr`; empty at the end of the stream."""
        return os.read(getattr(self._process, stream).fileno(), _READ_NBYTES)

    def poll(self, *, waits: bool) -> Any:
        """Return the exit code; None if the script still runs."""
        return self._process.wait() if waits else self._process.poll()


def _start_actor(node_id: str, num_ranks: int, script: str) -> Any:
    import ray
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    [node] = (node for node in ray.nodes() if node["NodeID"] == node_id)
    actor = ray.remote(importlib.import_module(_MODULE).Shell).options(  # by its name, as the node has psgdsim
        num_cpus=min(num_ranks, node["Resources"].get("CPU", 0)),
        num_gpus=min(num_ranks, node["Resources"].get("GPU", 0)),
        max_concurrency=4,
        scheduling_strategy=NodeAffinitySchedulingStrategy(node_id, soft=False),
    )
    shell = actor.remote(script, f"{ray.util.get_node_ip_address()} 0 {node['NodeManagerAddress']} 0")
    ray.get(shell.poll.remote(waits=False), timeout=RAY_TIMEOUT)
    return shell


def _forward_streams(shell: Any) -> int:
    """Forward input and output until the script ends; return the exit code."""
    import ray

    def feed() -> None:
        with contextlib.suppress(ray.exceptions.RayError):  # the reader says so
            while data := os.read(0, _READ_NBYTES):
                ray.get(shell.write.remote(data))
            shell.write.remote(b"")

    threading.Thread(target=feed, daemon=True).start()
    reading = {shell.read.remote(stream): stream for stream in ("stdout", "stderr")}
    while reading:
        [ready], _ = ray.wait(list(reading))
        stream = reading.pop(ready)
        if data := ray.get(ready):
            getattr(sys, stream).buffer.write(data)
            getattr(sys, stream).buffer.flush()
            reading[shell.read.remote(stream)] = stream
    return int(ray.get(shell.poll.remote(waits=True)))


def main(arguments: Sequence[str]) -> int | str:
    """List the nodes, or run a script on a node (see `node_command`); return an exit code or an error message."""
    import ray

    ray.init(os.environ.get("RAY_ADDRESS", "auto"), logging_level="error", log_to_driver=False)
    if not arguments:
        sys.stdout.write(json.dumps(ray.nodes()) + "\n")
        return 0
    node, num_ranks, script = arguments
    try:
        return _forward_streams(_start_actor(node, int(num_ranks), script))
    except ray.exceptions.GetTimeoutError:
        return f"Ray has had no room for {num_ranks} ranks there for {RAY_TIMEOUT} s; `ray status` shows what is in use"
    except ray.exceptions.RayError as error:
        return f"Ray has lost its actor there: {str(error).strip().splitlines()[-1]}"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
