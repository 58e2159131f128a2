"""Machines that are closed to each other: what `psgdsim doctor` says of them, and a run on them."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from clusters import machines

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

HOSTS = """\
- node1
- node2
- node3
- {name: gone, address: nobody}
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[machines.Machines]:
    if why := machines.missing():
        pytest.skip(why)
    with machines.Machines(tmp_path, 3) as cluster:
        yield cluster


def doctor(cluster: machines.Machines, *arguments: str) -> tuple[int, dict[str, Any]]:
    command = [sys.executable, "-m", "psgdsim", "doctor", *arguments, "--hosts", "hosts.yaml", "--json"]
    process = cluster.start(1, *command, stderr=subprocess.DEVNULL)
    out, _ = process.communicate(timeout=200)
    return process.returncode, json.loads(out)


def test_doctor_reports_unresolved_filtered_and_refusing_hosts(cluster: machines.Machines) -> None:
    (cluster.folder / "hosts.yaml").write_text(HOSTS)
    cluster.close(2, "drop")
    cluster.close(3, "reject with tcp reset")
    code, said = doctor(cluster)
    assert code == 1
    assert [each["trouble"] for each in said["machines"][:3]] == ["", "", ""]
    ways = {each["name"]: {to: way["trouble"] for to, way in each["ways"].items()} for each in said["machines"][:3]}
    assert ways == {
        "node1": {"1": "filtered", "2": "refused"},
        "node2": {"0": "", "2": "refused"},
        "node3": {"0": "", "1": "filtered"},
    }
    found = [finding["where"] for finding in said["findings"] if finding["is_serious"]]
    assert found == ["gone", "node2", "node3"]
    assert "Could not resolve hostname" in said["findings"][0]["what"]
    assert [line for i in (1, 2, 3) for line in cluster.processes(i)] == []


def test_doctor_reports_an_address_that_reaches_the_wrong_host(cluster: machines.Machines) -> None:
    (cluster.folder / "hosts.yaml").write_text("- node1\n- node2\n- node3\n")
    cluster.translate(2, 3)
    code, said = doctor(cluster)
    assert code == 0  # node2 can connect to the others, which is enough
    way = said["machines"][0]["ways"]["1"]
    assert way["trouble"] == "wrong host"
    assert re.fullmatch(r"10\.98\.0\.2:\d+ is node3", way["detail"])
    assert "node2" in [finding["where"] for finding in said["findings"]]


def test_one_open_port_is_enough_for_a_run(cluster: machines.Machines, tiny: dict[str, Any]) -> None:
    cluster.close(1, "drop", 5600)
    for i in (2, 3):
        cluster.close(i, "drop")
    tiny["topology"]["multicast"] = "unicast"
    (cluster.folder / "case.json").write_text(json.dumps({**tiny, "real": {"port": 5600}}))
    (cluster.folder / "hosts").write_text("node1\nnode2\nnode3\n")
    flags = ["--mode", "real", "--hosts", "hosts", "--out", "run"]
    run = cluster.start(1, sys.executable, "-m", "psgdsim", "run", "case.json", *flags)
    said, _ = run.communicate(timeout=200)
    assert run.returncode == 0, said
    summary = json.loads((cluster.folder / "run" / "summary.json").read_text())
    assert (summary["status"], summary["steps"]) == ("completed", 4)
    first, second = summary["remarks"]
    assert "cannot reach each other, so that what they send takes the way through the coordinator" in first
    assert second == "the same is true of other ranks: psgdsim doctor --hosts FILE names all machines"


GLOO = """
import datetime, sys, torch.distributed
from psgdsim.real.engine import backends
number = int(sys.argv[1])
store = torch.distributed.TCPStore("10.98.0.2", 5600, world_size=2, is_master=number == 2)
store.set(str(number), "")
store.wait(["2", "3"])
backends.CONNECT_TIMEOUT = datetime.timedelta(seconds=5)
backend = backends.ProcessGroupBackend("gloo", ("10.98.0.2", 5600), 30.0)
backend.connect("all", number - 2, 2, f"10.98.0.{number}").barrier().wait()
"""


@pytest.mark.parametrize(("closed", "expected"), [(1, ["this machine"]), (2, ["node2"]), (3, [])])
def test_gloo_needs_the_store_and_the_lower_address(
    cluster: machines.Machines, tiny: dict[str, Any], closed: int, expected: list[str]
) -> None:
    pytest.importorskip("torch")
    cluster.close(closed, "reject with tcp reset", 5600, 5601)
    scenario = {**tiny, "world_size": 2, "real": {"port": 5600, "collectives": "gloo"}}
    (cluster.folder / "case.json").write_text(json.dumps(scenario))
    (cluster.folder / "hosts.yaml").write_text("- node2\n- node3\n")
    code, said = doctor(cluster, "case.json")
    assert [finding["where"] for finding in said["findings"] if "gloo would fail" in finding["what"]] == expected
    assert code == len(expected)
    if closed > 1:  # the installed gloo must take the direction that doctor assumes
        ranks = [cluster.start(i, sys.executable, "-c", GLOO, str(i)) for i in (2, 3)]
        output = [rank.communicate(timeout=200)[0] for rank in ranks]
        assert any(rank.returncode for rank in ranks) == bool(expected), output
