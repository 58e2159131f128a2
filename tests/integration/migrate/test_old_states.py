"""Real runs of earlier releases resume, whatever the strategies' attributes are called now.

`real_checkpoints.tar.xz` holds, by release, a real run of each component that saves state: its scenario and its
checkpoints after steps 4 and 8. `elastic/` has whole folders of 0.2.0, in which rank 0 is down at the checkpoint and
returns right after it; those named `resumed` were extended to 10 steps by that release, and recorded.
"""

from __future__ import annotations

import numpy as np
import pytest
from builders import archives
from builders.churn import views

import psgdsim
from psgdsim import scenario
from psgdsim.core import run_checkpoints
from psgdsim.runs.migrate import states as migration
from psgdsim.runs.restarts import upgrade_checkpoint
from psgdsim.scenario.experiment import build
from psgdsim.testing.hand_over import _simulate_from

RELEASES = ("bba5c55", "7c463f5", "0.2.0")
LOCK_STEP = [
    "ring", "broadcast", "rounds", "double_buffer", "buckets", "marina", "slow_mo", "streaming_diloco", "demo",
    "d_psgd", "sgp", "choco_sgd", "parameter_server",
]  # fmt: skip


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return archives.unpack("real_checkpoints", tmp_path_factory.mktemp("old"))


def saved(folder, step):
    return {rank: kept["state"] for rank, kept in run_checkpoints.load(folder, step).ranks.items()}


def resumed(folder, like=None):
    """Return each rank's state after step 8, from the checkpoint of step 4."""
    ranks = upgrade_checkpoint(folder, run_checkpoints.load(folder, 4)).ranks
    states = {rank: run_checkpoints.dumps(migration.program_state(kept, like, {})) for rank, kept in ranks.items()}
    nodes = _simulate_from(build(scenario.load(folder / "scenario.yaml", ["checkpoint=null"])), 5, states, [8])
    return {rank: run_checkpoints.loads("", node.states[8]) for rank, node in nodes.items()}


def by_path(state, path=()):
    """Return the leaves of a state by their paths."""
    if not (isinstance(state, dict | list | tuple) and state):
        return {path: state}
    if isinstance(state, dict) and "stacked" in state:  # the decoders of two ranks
        stacks = by_path(state["stacked"]).items()
        return {
            (*path, rank, *at): leaf[rank] if hasattr(leaf, "dtype") else leaf for at, leaf in stacks for rank in (0, 1)
        }
    children = state.items() if isinstance(state, dict) else enumerate(state)
    return {at: leaf for key, child in children for at, leaf in by_path(child, (*path, key)).items()}


def found_and_expected(folder):
    """Return the leaves of all states after step 8: those of the resumed run, and those of the release."""
    found, former = by_path(resumed(folder)), by_path(saved(folder, 8))
    expected = {tuple(migration._RENAMED_KEYS.get(key, key) for key in path): former[path] for path in former}
    assert found.keys() == expected.keys()
    assert not any(str(key).startswith("_") for path in found for key in path)
    return found, expected


@pytest.mark.parametrize("name", LOCK_STEP)
@pytest.mark.parametrize("release", RELEASES)
def test_ranks_in_lock_step_reach_the_same_state(release, name, old):
    found, expected = found_and_expected(old / release / name)
    for path, leaf in found.items():
        is_array = hasattr(leaf, "dtype")  # its last bits depend on the compiler
        assert np.allclose(leaf, expected[path], rtol=1e-4, atol=1e-5) if is_array else leaf == expected[path], path


@pytest.mark.parametrize(
    ("name", "counter"),
    [("async_diloco", ("model", "version")), ("decoupled_diloco", ("number",))],
)
@pytest.mark.parametrize("release", RELEASES)
def test_an_asynchronous_server_continues_to_count(release, name, counter, old):
    found, expected = found_and_expected(old / release / name)
    assert found[2, *counter] >= expected[2, *counter] > 0


@pytest.mark.parametrize("release", RELEASES)
def test_the_workers_of_a_server_without_positions_continue_at_the_step(release, old):
    state = resumed(old / release / "async_server", {"server": None, "positions": [0, 0]})[2]
    assert state["server"]["version"] == sum(state["positions"]) == 16


@pytest.mark.real
def test_random_k_continues_to_count_its_messages(tmp_path):
    archives.unpack("real_states_of_0_3_0_to_0_22_0", tmp_path)
    expected = psgdsim.load_run(tmp_path / "random_k_0_5_0 extended").summary["final"]
    found = psgdsim.resume(tmp_path / "random_k_0_5_0", overrides="max_steps=4").summary["final"]
    assert found == pytest.approx(expected, rel=1e-6)


@pytest.mark.real
@pytest.mark.default_flags
def test_an_elastic_run_resumes_with_its_members(old):
    """The losses are equal until the next exchange, for which that release had reset the error feedback."""
    expected = psgdsim.load_run(old / "elastic" / "diloco resumed")
    found = psgdsim.resume(old / "elastic" / "diloco", overrides="max_steps=10")
    np.testing.assert_array_equal(*(run.steps["loss"][np.isin(run.steps["step"], (5, 6))] for run in (found, expected)))
    since_resume = views(expected.summary["membership"])  # that release has dropped the earlier ones
    assert views(found.summary["membership"])[2:] == since_resume
