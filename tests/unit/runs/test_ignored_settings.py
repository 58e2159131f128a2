"""Settings that real mode or the kernel's links ignore: a sweep over them is refused, and a run names them."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario

from psgdsim.base.errors import ScenarioError
from psgdsim.runs.preflight import make_workload
from psgdsim.runs.sweeps.ignored_axes import refuse_ignored_axes
from psgdsim.runs.sweeps.plan import plan
from psgdsim.scenario import from_dict

BANDWIDTHS = {"topology.bandwidth": ["1 Mbit/s", "1 Gbit/s"]}


def check_sweep(axes, mode="real"):
    jobs, _ = plan(small_scenario(), axes, 2, mode)
    refuse_ignored_axes(jobs, mode)
    return len(jobs)


@pytest.mark.parametrize("axes", [BANDWIDTHS, {"codec_rate": ["1 GB/s", "2 GB/s"], "world_size": ["2", "3"]}])
def test_a_real_sweep_over_an_ignored_key_is_refused(axes):
    with pytest.raises(ScenarioError, match=rf"^{next(iter(axes))}: expected one value in real mode.*real.emulate"):
        check_sweep(axes)


def test_a_sweep_over_keys_that_its_mode_follows_is_accepted():
    assert check_sweep(BANDWIDTHS, "sim") == 4
    assert check_sweep(BANDWIDTHS | {"real.emulate": ["user"]}) == 4
    assert check_sweep({"topology.multicast": ["unicast", "relay"]}) == 4


@pytest.mark.parametrize(
    ("emulate", "network", "named"),
    [
        ("kernel", {"tcp": "linux"}, ["network.tcp"]),
        ("kernel", {"model": "fifo"}, ["network.model"]),
        ("kernel", {"tcp": {"mtu": 9000}}, []),
        ("kernel", {}, []),
        ("user", {"tcp": "linux"}, []),
    ],
)
def test_the_kernel_names_the_network_keys_that_it_replaces(emulate, network, named):
    workload = make_workload(from_dict(small_scenario(network=network, real={"emulate": emulate})), "real")
    assert [line.partition("replaces ")[2].partition(",")[0] for line in workload.mode_warnings()] == named
