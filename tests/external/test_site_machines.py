"""Three sites and a coordinator on four machines that talk TLS, each of which sees only its own files."""

from __future__ import annotations

import json
import shlex
import sys

import numpy as np
import pytest
from builders.scenarios import HEARTBEAT_TIMEOUT
from builders.site_files import MARKER, SITES, SPECIES, PlainFedAvg, scenario, set_cell, write_sites
from clusters import machines

import psgdsim
from psgdsim.core.wire import frame
from psgdsim.real.net.certificates import make_certificates
from psgdsim.real.net.token import new_token

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

ROUNDS = 20
REAL = {"processes": "manual", "host": "eth0", "port": 5800, "heartbeat_timeout": HEARTBEAT_TIMEOUT}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if why := machines.missing():
        pytest.skip(why)
    with machines.Machines(tmp_path_factory.mktemp("machines"), 4) as cluster:
        yield cluster


@pytest.fixture
def disks(tmp_path):
    """Return a folder with the disk of each machine."""
    names = ["coordinator", *SITES]
    for name, certificates in zip(names, make_certificates(tmp_path / "certs", names, 1), strict=True):
        (disk := tmp_path / "disks" / name).mkdir(parents=True)
        certificates.rename(disk / "certs")
    for site in SITES:
        write_sites(tmp_path / "disks" / site, [site])
    (tmp_path / "disks" / "coordinator" / "s.yaml").write_text(json.dumps(scenario(real=REAL, max_steps=ROUNDS)))
    return tmp_path / "disks"


def run_everywhere(cluster, disks, credentials="PSGDSIM_CERTS=certs"):
    """Return the output and the exit code of each machine; its own disk is mounted over all others."""
    commands = {"coordinator": "run s.yaml --mode real --out run"}
    commands |= {site: f"worker --connect 10.98.0.1:5800 --site {site}" for site in SITES}
    processes = {}
    for number, (name, command) in enumerate(commands.items(), start=1):
        mounted = f"mount --bind {shlex.quote(str(disks / name))} {(top := shlex.quote(str(disks)))} && cd {top}"
        line = f"{mounted} && {credentials} exec {shlex.quote(sys.executable)} -m psgdsim {command}"
        processes[name] = cluster.start(number, "unshare", "--mount", "sh", "-c", line)
    return {name: (process.communicate(timeout=200)[0], process.returncode) for name, process in processes.items()}


def as_matrix(run):
    return np.vstack([run.params["bias"], run.params["weight"]]).astype(float)


def test_the_result_is_that_of_a_plain_loop_and_of_the_simulation(cluster, disks, tmp_path, monkeypatch):
    ended = run_everywhere(cluster, disks)
    assert [code for _, code in ended.values()] == [0] * 4, ended
    real = psgdsim.load_run(disks / "coordinator" / "run")
    write_sites(tmp_path)
    monkeypatch.chdir(tmp_path)
    simulated = psgdsim.run(disks / "coordinator" / "s.yaml")
    expected = PlainFedAvg(tmp_path).trained(as_matrix(psgdsim.run(scenario(max_steps=0))), ROUNDS)
    assert abs(as_matrix(real) - expected).max() < 1e-5
    for key in ("params_sha256", "sites"):
        assert real.summary[key] == simulated.summary[key]


@pytest.mark.parametrize("keys", [{}, {"encrypt": False}], ids=["default", "unencrypted"])
def test_an_eavesdropper_sees_no_class_name_and_by_default_no_message(cluster, disks, tmp_path, keys):
    (disks / "coordinator" / "s.yaml").write_text(json.dumps(scenario(real=REAL | keys)))
    with cluster.recorded(tmp_path / "traffic"):
        ended = run_everywhere(cluster, disks, f"PSGDSIM_TOKEN={new_token()}")
    assert [code for _, code in ended.values()] == [0] * 4, ended
    traffic = (tmp_path / "traffic").read_bytes()
    run = psgdsim.load_run(disks / "coordinator" / "run")
    assert len(traffic) > run.summary["bytes"]["total"]
    assert "Gentoo" in (run.folder / "sites.json").read_text()
    assert [word for word in (*SPECIES, "species", "train.csv") if word.encode() in traffic] == []
    assert (frame.MAGIC + bytes([frame.VERSION]) in traffic) == bool(keys)


@pytest.mark.parametrize(
    ("column", "error"), [("body_mass_g", "its data cannot be read"), ("species", "data table: dream/train.csv")]
)
def test_a_bad_cell_appears_nowhere_at_the_coordinator(cluster, disks, column, error):
    set_cell(disks / "dream" / "dream" / "train.csv", column, MARKER)
    ended = run_everywhere(cluster, disks)
    assert [name for name, (said, _) in ended.items() if MARKER in said] == ["dream"]
    assert ended["coordinator"][1] == 2
    assert f"site dream: {error}" in ended["coordinator"][0]
    files = [path for path in (disks / "coordinator").rglob("*") if path.is_file()]
    assert not any(MARKER.encode() in path.read_bytes() for path in files)
