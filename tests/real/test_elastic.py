"""Real workers that leave and join without a server."""

from __future__ import annotations

import pytest
from builders.churn import PAIRS, scenario, spec, views
from builders.scenarios import PATIENT, star

import psgdsim
from psgdsim.real.launchers import namespaces

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

EMULATED = {"emulate": "user", "heartbeat_timeout": "60 s"}
FEEDBACK = {"kind": "error_feedback", "codec": {"kind": "top_k", "k": 2}}


@pytest.mark.parametrize("kind", ["all_reduce", "streaming_diloco", "sgp"])
def test_both_modes_and_a_replay_end_with_the_same_bits(kind, tmp_path):
    evaluate = {"every": "4 steps", "metrics": ["replica_distance"]}
    given = scenario(spec(kind), real={**EMULATED, "record": "order"}, evaluate=evaluate)
    sim, real = (psgdsim.run(given, mode=mode, out=tmp_path / mode) for mode in ("sim", "real"))
    assert real.summary["params_sha256"] == sim.summary["params_sha256"] == psgdsim.replay(real.folder).params_sha256
    assert views(real.summary["membership"]) == views(sim.summary["membership"])
    assert real.evals["replica_distance"] == pytest.approx(sim.evals["replica_distance"], abs=1e-6)


def test_a_run_resumes_across_changes_of_membership(tmp_path):
    given = scenario(spec("diloco"), codec=FEEDBACK, real=EMULATED, checkpoint={"every": "4 steps"})
    whole = psgdsim.run(given, out=tmp_path / "sim")
    part = psgdsim.run({**given, "max_steps": 8}, mode="real", out=tmp_path / "real")
    resumed = psgdsim.resume(part.folder, overrides="max_steps=16")
    assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]
    assert resumed.summary["resumed"][0]["lost_ranks"] == [0]


@pytest.mark.parametrize(
    ("fault", "emulate"),
    [({"kind": "freeze", "rank": 0}, "kernel"), ({"kind": "cut", "ranks": [0]}, "user")],
    ids=["freeze", "cut"],
)
def test_a_silent_worker_is_replaced_and_a_slow_copy_starves_no_heartbeat(fault, emulate, tmp_path):
    """The copy takes 6 s, longer than the timeout; on the kernel's links, heartbeats queue behind it."""
    if emulate == "kernel" and (missing := namespaces.missing_requirement()):
        pytest.skip(f"needs {missing}")
    given = scenario(
        spec("local_sgd", on_peer_loss="wait", period=2),
        world_size=3,
        model={"kind": "quadratic", "dim": 100_000},
        data={"kind": "none"},
        codec={"kind": "top_k", "k": 2},
        topology=star("1 Mbit/s", "1 ms"),
        faults=[{**fault, "at_step": 3, "for": "6 s"}],
        real={"emulate": emulate, "heartbeat_timeout": "4 s"},
        max_steps=4,
    )
    sim, real = (psgdsim.run(given, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert views(real["membership"]) == views(sim["membership"]) == [(0, [0, 1, 2]), (3, [0, 1, 2])]
    assert real["params_sha256"] == sim["params_sha256"]


@pytest.mark.parametrize("kind", ["all_reduce", "diloco"])
def test_groups_leave_and_return_with_the_same_bits_in_both_modes_and_a_replay(kind, tmp_path):
    given = scenario(
        spec(kind, **PAIRS),
        faults=[
            {"kind": "crash", "rank": 1, "at_step": 2, "restart_at_step": 9},
            {"kind": "crash", "rank": 2, "at_step": 14},
        ],
        real={**EMULATED, "record": "order"},
    )
    sim = psgdsim.run(given | {"timed_as": {"parameters": 64, "layers": 1}}, out=tmp_path / "sim")
    real = psgdsim.run(given, mode="real", out=tmp_path / "real")
    assert real.summary["params_sha256"] == sim.summary["params_sha256"] == psgdsim.replay(real.folder).params_sha256
    assert views(real.summary["membership"]) == views(sim.summary["membership"])
    assert [len(members) for _, members in views(real.summary["membership"])] == [4, 2, 4, 2]


def test_a_short_freeze_loses_no_worker(tmp_path):
    given = scenario(
        spec("all_reduce"), real=EMULATED, faults=[{"kind": "freeze", "rank": 1, "at_step": 3, "for": "1 s"}]
    )
    sim, real = (psgdsim.run(given, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert views(real["membership"]) == views(sim["membership"]) == [(0, [0, 1, 2, 3])]
    assert real["params_sha256"] == sim["params_sha256"]


def test_one_of_two_workers_that_cannot_reach_each_other_is_evicted(tmp_path):
    given = scenario(spec("all_reduce"), world_size=3, faults=[], plugins=["rank_plugins.broken_pair"], max_steps=8)
    membership = psgdsim.run(given | PATIENT, mode="real", out=tmp_path).summary["membership"]
    assert views(membership) == [(0, [0, 1, 2]), (3, [0, 1])]


def test_a_latecomer_continues_from_the_checkpoint_of_a_worker_that_is_gone(tmp_path):
    faults = [
        {"kind": "join", "rank": 1, "at_step": 5},
        {"kind": "crash", "rank": 0, "at_step": 7},
        {"kind": "crash", "rank": 1, "at_step": 8, "restart_after": "1 s"},
    ]
    keys = {"world_size": 2, "faults": faults, "checkpoint": {"every": "4 steps"}, "max_steps": 8}
    given = scenario(spec("all_reduce"), real=EMULATED, **keys)
    sim, real = (psgdsim.run(given, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert [restart["after_step"] for restart in (*real["restarts"], *sim["restarts"])] == [4, 4]
    assert real["params_sha256"] == sim["params_sha256"]
