"""Real runs of earlier releases resume, whatever the strategies' attributes are called now.

`real_checkpoints.tar.xz` holds, by release, a real run of each component that saves state: its scenario and its
checkpoints after steps 4 and 8. `elastic/` has whole folders of 0.2.0, in which rank 0 is down at the checkpoint and
returns right after it; those named `resumed` were extended to 10 steps by that release, and recorded.

`elastic_record_of_0_5_0.tar.xz` is a recorded run of `sgp` with error feedback, in which rank 0 leaves and
returns.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import numpy as np
import pytest
from builders.churn import views

import psgdsim
from psgdsim import scenario
from psgdsim.compat.checkpoints import FORMER_KEYS
from psgdsim.core import run_checkpoints
from psgdsim.scenario.experiment import build
from psgdsim.testing.hand_over import _simulate_from

RELEASES = ("bba5c55", "7c463f5", "0.2.0")
LOCK_STEP = [
    "ring", "broadcast", "rounds", "double_buffer", "buckets", "marina", "slow_mo", "streaming_diloco", "demo",
    "d_psgd", "sgp", "choco_sgd", "parameter_server",
]  # fmt: skip
ELASTIC = ["diloco", "streaming_diloco"]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    folder = tmp_path_factory.mktemp("old")
    shutil.unpack_archive(
        Path(__file__).parents[2] / "support" / "earlier_releases" / "real_checkpoints.tar.xz", folder, filter="data"
    )
    return folder


def saved(folder, step):
    return {rank: kept["state"] for rank, kept in run_checkpoints.load(folder, step).ranks.items()}


def resumed(folder):
    """Return each rank's state after step 8, from the checkpoint of step 4."""
    states = {rank: run_checkpoints.dumps(state) for rank, state in saved(folder, 4).items()}
    nodes = _simulate_from(build(scenario.load(folder / "scenario.yaml", ["checkpoint=null"])), 5, states, [8])
    return {rank: run_checkpoints.loads("", node.states[8]) for rank, node in nodes.items()}


def by_path(state, path=()):
    """Return the leaves of a state by their paths."""
    if not (isinstance(state, dict | list | tuple) and state):
        return {path: state}
    children = state.items() if isinstance(state, dict) else enumerate(state)
    return {at: leaf for key, child in children for at, leaf in by_path(child, (*path, key)).items()}


def found_and_expected(folder):
    """Return the leaves of all states after step 8: those of the resumed run, and those of the release."""
    found, former = by_path(resumed(folder)), by_path(saved(folder, 8))
    expected = {tuple(FORMER_KEYS.get(key, key) for key in path): former[path] for path in former}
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
    [("async_server", ("version",)), ("async_diloco", ("model", "version")), ("decoupled_diloco", ("number",))],
)
@pytest.mark.parametrize("release", RELEASES)
def test_an_asynchronous_server_continues_to_count(release, name, counter, old):
    found, expected = found_and_expected(old / release / name)
    assert found[2, *counter] >= expected[2, *counter] > 0


@pytest.mark.default_flags
@pytest.mark.parametrize("name", ELASTIC)
def test_the_copy_for_a_new_member_is_the_same_frame(name, old):
    """A replay restores the old state, and finds each message by its checksum."""
    folder = old / "elastic" / f"{name} resumed"
    assert psgdsim.replay(folder).params_sha256 == psgdsim.load_run(folder).summary["params_sha256"]


def test_a_replay_resets_error_feedback_and_loses_push_weight_as_the_release_did(tmp_path):
    """Its factors are powers of two, so the compiler's flags do not change its bits."""
    archive = Path(__file__).parents[2] / "support" / "earlier_releases" / "elastic_record_of_0_5_0.tar.xz"
    shutil.unpack_archive(archive, tmp_path, filter="data")
    assert psgdsim.replay(tmp_path).params_sha256 == psgdsim.load_run(tmp_path).summary["params_sha256"]


@pytest.mark.real
@pytest.mark.default_flags
def test_an_elastic_run_resumes_with_its_members(old):
    """The losses are equal until the next exchange, for which that release had reset the error feedback."""
    expected = psgdsim.load_run(old / "elastic" / "diloco resumed")
    found = psgdsim.resume(old / "elastic" / "diloco", overrides="max_steps=10")
    np.testing.assert_array_equal(*(run.steps["loss"][np.isin(run.steps["step"], (5, 6))] for run in (found, expected)))
    since_resume = views(expected.summary["membership"])  # that release has dropped the earlier ones
    assert views(found.summary["membership"])[2:] == since_resume
