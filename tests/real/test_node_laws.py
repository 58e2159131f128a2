"""One interface, two drivers: both obey every law of `Node`."""

from __future__ import annotations

import pytest
from builders.scenarios import PATIENT, small_scenario, star
from ground_truth.node_laws import LAWS, LOSS_LAWS

import psgdsim


def scenario(law, multicast="unicast", **changes):
    base = small_scenario(
        f"law-{law}"[:60], world_size=3, batch_size=1, max_steps=1,
        plugins=["ground_truth.node_laws"], model={"kind": "quadratic", "dim": 2}, data={"kind": "none"},
        strategy={"kind": "node_law", "law": law, "num_servers": 1},
        topology=star("1 Gbit/s", "50 us", multicast=multicast), **PATIENT,
    )  # fmt: skip
    return base | changes


def loss_scenario(law, plugin, **changes):
    strategy = {"kind": "loss_law", "law": law}
    return scenario(law, strategy=strategy, plugins=[plugin], max_steps=3, **changes)


@pytest.mark.parametrize("law", LAWS)
def test_simulator_obeys_each_node_law(law, tmp_path):
    assert psgdsim.run(scenario(law), mode="sim", out=tmp_path / "run").summary["status"] == "completed"


ENDED_BY_TIME = {"max_steps": None, "max_time": "40 ms"}


def test_simulator_flags_the_last_step_at_max_time(tmp_path):
    law = "time_ends_a_run_with_the_step_of_which_it_is_said"
    result = psgdsim.run(scenario(law, **ENDED_BY_TIME), mode="sim", out=tmp_path / "run")
    assert result.summary["steps"] == 5  # of 10 ms: in the fourth, all had asked before time was over


@pytest.mark.real
def test_real_mode_flags_the_last_step_at_max_time(tmp_path):
    law = "time_ends_a_run_with_the_step_of_which_it_is_said"
    result = psgdsim.run(scenario(law, **ENDED_BY_TIME), mode="real", out=tmp_path / "run")
    assert result.summary["ended_by"] == "max_time"


@pytest.mark.real
@pytest.mark.parametrize("multicast", ["unicast", "native"])
def test_real_mode_obeys_all_node_laws(multicast, tmp_path):
    result = psgdsim.run(scenario("all", multicast), mode="real", out=tmp_path / "run")
    assert result.summary["status"] == "completed"


@pytest.mark.parametrize("multicast", ["native", "relay"])
def test_the_simulator_multicasts(multicast, tmp_path):
    law = "a_multicast_reaches_all_and_only_those_named"
    assert psgdsim.run(scenario(law, multicast), mode="sim", out=tmp_path / "run").summary["status"] == "completed"


@pytest.mark.parametrize("law", LOSS_LAWS)
def test_the_simulator_obeys_the_laws_of_losses(law, tmp_path):
    faults = [{"kind": "crash", "rank": 1, "at": "1 s"}]
    crashing = loss_scenario(law, "ground_truth.node_laws", faults=faults)
    result = psgdsim.run(crashing, mode="sim", out=tmp_path / "run")
    assert list(result.steps["rank"][result.steps["step"] == 3]) == [0, 2]


@pytest.mark.real
@pytest.mark.parametrize("law", LOSS_LAWS)
def test_real_mode_obeys_the_laws_of_losses(law, tmp_path):
    result = psgdsim.run(loss_scenario(law, "rank_plugins.lost_rank"), mode="real", out=tmp_path / "run")
    assert list(result.steps["rank"][result.steps["step"] == 3]) == [0, 2]
    assert "rank 1 is lost: " in (result.folder / "log.txt").read_text()
