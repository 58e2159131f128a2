"""Runs on several machines: network namespaces with an ssh server in each."""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
import sys
import time

import pytest
from builders.scenarios import small_scenario, star
from clusters import machines

import psgdsim
from psgdsim.real.net.certificates import make_certificates
from psgdsim.runs.sweeps import load_sweep

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

SCENARIO = small_scenario(
    "on-machines", world_size=3, batch_size=1, max_steps=6,
    model={"kind": "quadratic", "dim": 100}, data={"kind": "none"}, optimizer={"kind": "sgd", "learning_rate": 0.001},
    strategy={"kind": "parameter_server"}, topology=star("100 Mbit/s", "1 ms"),
)  # fmt: skip


TALKING = """
import os, jax
if "PSGDSIM_RANK" in os.environ:
    print("rank", os.environ["PSGDSIM_RANK"], "has", jax.local_device_count(), jax.default_backend(), flush=True)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if why := machines.missing():
        pytest.skip(why)
    with machines.Machines(tmp_path_factory.mktemp("machines"), 3) as cluster:
        yield cluster


@pytest.fixture
def _firewalls_removed_afterwards(cluster):
    yield
    for machine in (1, 2, 3):
        cluster.reopen(machine)


class Run:
    """A run that the first machine starts on these hosts."""

    numbers = itertools.count()

    def __init__(self, cluster, hosts, **changes):
        folder = cluster.folder / f"case{next(self.numbers)}"
        self.folder, self.cluster = folder / "run", cluster
        folder.mkdir()
        (folder / "case.yaml").write_text(json.dumps({**SCENARIO, **changes}))
        (folder / "hosts").write_text(hosts)
        (folder / "talking.py").write_text(TALKING)
        (folder / "bare").write_text(f'#!/bin/sh\nexec {sys.executable} -I -S "$@"\n')
        (folder / "bare").chmod(0o755)
        command = [sys.executable, "-m", "psgdsim", "run", "case.yaml", "--mode", "real", "--hosts", "hosts"]
        self.process = cluster.start(1, *command, "--out", "run", cwd=folder)

    def wait(self):
        """Return what it has said and its exit code once it has ended, and all that it had started has, too."""
        said, _ = self.process.communicate(timeout=200)
        end = time.monotonic() + 20
        while left := [line for i in (1, 2, 3) for line in self.cluster.processes(i)]:
            assert time.monotonic() < end, f"these are left over: {left}"
            time.sleep(0.1)
        return said, self.process.returncode

    def wait_for_steps(self):
        status = self.folder / "live" / "status.json"
        while not status.exists() or json.loads(status.read_text() or "{}").get("steps", 0) < 2:
            assert self.process.poll() is None, self.process.stdout.read()
            time.sleep(0.1)


def assert_twins(folder):
    """TLS changes neither the bytes that a run counts nor its result."""
    real = psgdsim.load_run(folder).summary
    changes = ["plugins=[]", "execution=exact"]
    simulated = psgdsim.run(folder / "scenario.yaml", overrides=changes, out=folder / "twin").summary
    assert real["bytes"]["total"] == simulated["bytes"]["total"]
    assert real["params_sha256"] == simulated["params_sha256"]


@pytest.mark.parametrize(
    ("hosts", "num_crossings", "remark"),
    [
        ("node1:2\nnode2\n", 4, "completed"),
        ("node1:2\nnode2\nnode3 role=relay\n", 9, "crossed the link of the relay on node3"),
        ("node2:2 role=worker,relay\nnode1\n", 3, "crossed the link of the relay on node2"),
    ],
    ids=["senders", "relay", "relay beside workers"],
)
def test_the_bytes_on_links_are_those_that_the_kernel_counts(cluster, hosts, num_crossings, remark, tmp_path):
    changes = {
        "model": {"kind": "quadratic", "dim": 250_000},
        "strategy": {"kind": "all_reduce", "algorithm": "broadcast"},
        "topology": SCENARIO["topology"] | {"multicast": "relay" if "role" in hosts else "unicast"},
        "execution": "exact",
    }
    before = cluster.sent_nbytes()
    run = Run(cluster, hosts, **changes)
    said, code = run.wait()
    assert code == 0, said
    assert remark in said
    real, simulated = psgdsim.load_run(run.folder), psgdsim.run(SCENARIO | changes, out=tmp_path).summary
    counts = real.summary["bytes"]
    assert real.summary["params_sha256"] == simulated["params_sha256"]
    assert all(counts[key] == simulated["bytes"][key] for key in ("sent", "payload_total", "relay_total"))
    num_sent = 3 if "role" in hosts else 6  # a sender's own copies count
    assert counts["link_total"] == counts["total"] // num_sent * num_crossings
    with_warm_up = counts["link_total"] * 7 / 6
    assert cluster.sent_nbytes() - before == pytest.approx(with_warm_up, rel=0.1)
    assert any("copies of the relay on node" in bound.what for bound in real.explain().bounds) == ("role" in hosts)


def test_ranks_live_where_the_hosts_file_says(cluster):
    hosts = """
- {name: node3, ranks: [3]}
- {name: node2, ranks: 2, devices: cpu, environment: {XLA_FLAGS: --xla_force_host_platform_device_count=3}}
- {name: first, address: 10.98.0.1}
"""
    run = Run(cluster, hosts, plugins=["talking"])
    said, code = run.wait()
    assert code == 0, said
    summary = json.loads((run.folder / "summary.json").read_text())
    assert [place.partition(", ")[0] for place in summary["machines"]] == [
        "10.98.0.2 (node2",
        "10.98.0.2 (node2",
        "127.0.0.1 (first",
        "10.98.0.3 (node3",
    ]
    rows = json.loads((run.folder / "trace.json").read_text())["traceEvents"]
    names = [row["args"]["name"] for row in rows if row["name"] == "process_name"]
    assert names == ["rank 0 on node2", "rank 1 on node2", "rank 2 on first", "rank 3 (server) on node3"]
    for rank, (name, num_devices) in enumerate(zip(names, (3, 3, 1, 1), strict=True)):
        line = f"rank {rank} has {num_devices} cpu\n"
        assert f"[{name}] {line}" in said
        assert line in (run.folder / "output" / f"rank_{rank}.txt").read_text()
    assert "ranks 0 and 1 share node2, but no host in a simulation" in summary["remarks"][0]
    assert_twins(run.folder)


@pytest.mark.parametrize(
    ("host", "error"),
    [
        ("{name: node9}", r"node9: start-up: ssh node9: Could not resolve hostname .*`ssh node9 true` has to work"),
        ("{name: node3, python: /no/python}", "node3: start-up: no Python at /no/python there; see python in"),
        ("{name: node3, python: ./bare}", r"node3: start-up: .* there has no psgdsim"),
        ("{name: node3, workdir: /nowhere}", "node3: start-up: no folder /nowhere there; see workdir in"),
    ],
)
def test_a_host_that_cannot_take_part_is_named_with_what_to_do(cluster, host, error):
    said, code = Run(cluster, f"- node2:3\n- {host}").wait()
    assert code == 1
    assert re.search(rf"^rank 3 \(server\) on {error}", said, re.MULTILINE), said
    assert "Traceback" not in said


def test_a_sweep_runs_in_groups_that_talk_tls(cluster, tmp_path):
    [certificates] = make_certificates(tmp_path / "certs", ["all"], 1)
    (tmp_path / "case.yaml").write_text(json.dumps({**SCENARIO, "real": {"host": "eth0", "port": 5700}}))
    (tmp_path / "hosts").write_text("node2:2\nnode3:2")
    program = ["env", f"PSGDSIM_CERTS={certificates}", sys.executable, "-m", "psgdsim", "sweep", "case.yaml"]
    flags = ["--set", "world_size=1", "--seeds", "2", "--mode", "real", "--hosts", "hosts", "--out", "sweep"]
    process = cluster.start(1, *program, *flags, cwd=tmp_path)
    said, _ = process.communicate(timeout=200)
    assert process.returncode == 0, said
    runs = load_sweep(tmp_path / "sweep").runs
    addresses = [[place.split()[0] for place in run.summary["machines"]] for run in runs]
    assert addresses == [["10.98.0.2"] * 2, ["10.98.0.3"] * 2]
    assert_twins(runs[0].folder)


def test_ctrl_c_ends_all_machines(cluster):
    run = Run(cluster, "node2:2\nnode3:2", max_steps=10**9)
    run.wait_for_steps()
    os.kill(run.process.pid, signal.SIGINT)
    assert run.wait()[1] == 130
    assert json.loads((run.folder / "summary.json").read_text())["steps"] >= 2


def test_nothing_is_left_of_a_run_whose_coordinator_is_killed(cluster):
    run = Run(cluster, "node2:2\nnode3:2", max_steps=10**9)
    run.wait_for_steps()
    os.kill(run.process.pid, signal.SIGKILL)
    assert run.wait()[1] == -signal.SIGKILL


def test_a_machine_that_is_cut_off_is_named_and_ends_its_ranks(cluster):
    run = Run(cluster, "node2:2\nnode3:2", max_steps=10**9, real={"heartbeat_timeout": "4 s"})
    run.wait_for_steps()
    with cluster.unplugged(3):
        said, code = run.wait()
    assert code == 1
    assert re.search(r"^rank [23] (\(server\) )?on node3: .*: it sent no heartbeat for 4 s", said, re.MULTILINE), said


@pytest.mark.usefixtures("_firewalls_removed_afterwards")
def test_a_range_of_ports_is_enough_for_firewalls(cluster):
    for machine in (1, 2, 3):
        cluster.close(machine, "drop", 5600, 5601, 5602)
    run = Run(cluster, "node1\nnode2:2\nnode3", real={"port": "5600..5602"})
    said, code = run.wait()
    assert code == 0, said
    assert "cannot reach" not in said


@pytest.mark.usefixtures("_firewalls_removed_afterwards")
def test_ranks_that_cannot_reach_the_coordinator_go_through_ssh(cluster):
    cluster.close(1, "drop")
    said, code = Run(cluster, "node2:3\nnode3", max_steps=3).wait()
    assert code == 0, said
    assert re.search(r"\[node3\] cannot connect to 10.98.0.1:\d+: no answer.*; its ranks connect through ssh", said)
