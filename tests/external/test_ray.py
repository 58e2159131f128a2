"""`--hosts ray`: the nodes of a Ray cluster are the machines of a run."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys

import pytest

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.real.launchers.ray_cluster import hosts_from_nodes

CLUSTER = """
import sys
from ray._private.node import Node
from ray.cluster_utils import Cluster

assert Node.start_api_server
Node.start_api_server = lambda *_, **__: None  # it would ask which cloud this is, even without usage statistics
cluster = Cluster()
for cores in (2, 1):
    cluster.add_node(num_cpus=cores, resources={"TPU": 0}, include_dashboard=False, node_ip_address="127.0.0.1")
print(cluster.address, flush=True)
sys.stdin.read()
cluster.shutdown()
"""


def node(name, number, *, is_alive=True, **resources):
    place = {"NodeID": str(number), "NodeManagerHostname": name, "NodeManagerAddress": f"127.0.0.{number}"}
    return {**place, "Alive": is_alive, "Resources": resources}


def test_a_node_has_a_rank_for_each_gpu_or_else_for_each_core():
    nodes = [node("b", 1, CPU=2.0), node("a", 2, CPU=4.0), node("a", 3, CPU=1.0), node("c", 4, is_alive=False, CPU=8)]
    assert [(host.name, host.ranks) for host in hosts_from_nodes(nodes).hosts] == [("a", 4), ("a-2", 1), ("b", 2)]
    assert [(host.name, host.ranks) for host in hosts_from_nodes([*nodes, node("d", 5, CPU=8, GPU=2)]).hosts] == [
        ("d", 2)
    ]
    with pytest.raises(ScenarioError, match="expected a node with a core or a GPU"):
        hosts_from_nodes([node("head", 1)])


@pytest.mark.real
@pytest.mark.skipif(importlib.util.find_spec("ray") is None, reason="needs the extra ray, which is not in dev")
def test_actors_train_the_model_of_a_simulation(tiny, tmp_path, monkeypatch):
    monkeypatch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")  # loopback alone
    monkeypatch.setenv("RAY_USAGE_STATS_ENABLED", "0")
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", CLUSTER], stdin=pipe, stdout=pipe, text=True) as cluster:
        monkeypatch.setenv("RAY_ADDRESS", cluster.stdout.readline().strip())
        real = psgdsim.run(tiny, mode="real", out=tmp_path / "real", hosts="ray").summary
    assert real["params_sha256"] == psgdsim.run(tiny, out=tmp_path / "sim").summary["params_sha256"]
    assert f"{os.uname().nodename}-2" in str(real["machines"])
