"""A calibrated simulation warns where `cluster_fidelity.py` has measured errors above 15 %, and not elsewhere."""

import pytest

import psgdsim

BROADCAST = {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}}
ASGD = {"strategy": {"kind": "asgd"}}
CALIBRATED = {
    "name": "calibrated",
    "world_size": 3,
    "batch_size": 30,
    "max_steps": 8,
    "model": {"kind": "sized", "parameters": 26260, "layers": 1},
    "compute": {"kind": "lognormal", "median": "120 ms", "sigma": 0.006},
    "topology": {"kind": "star", "bandwidth": "3.8 Mbit/s", "latency": "0 s", "multicast": "unicast"},
    "network": {"burst": "65.5 kB", "send_buffer": "524 kB"},
}
CASES = {
    "broadcast": (BROADCAST, "both ways"),
    "broadcast of two": (BROADCAST | {"world_size": 2}, None),
    "slow uplinks": (BROADCAST | {"topology": CALIBRATED["topology"] | {"uplink": "1 Mbit/s"}}, None),
    "not calibrated": (BROADCAST | {"network": {}}, None),
    "ring": ({"strategy": {"kind": "all_reduce", "algorithm": "ring"}}, None),
    "few clients": (ASGD | {"world_size": 2}, "in turn"),
    "full server": (ASGD | {"world_size": 6}, None),
    "synchronous server": ({"strategy": {"kind": "ssgd"}}, None),
}


@pytest.mark.parametrize("case", CASES)
def test_a_time_that_tcp_decides_gets_a_warning(case, tmp_path):
    changes, cause = CASES[case]
    remarks = psgdsim.run(CALIBRATED | changes, out=tmp_path).summary.get("remarks", ())
    warnings = [line for line in remarks if "uncertain" in line]
    assert len(warnings) == bool(cause)
    assert all(cause in line for line in warnings)
