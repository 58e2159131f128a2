"""Federated, robust and few-bit methods end with the same bits and bytes in both modes, also after `resume`."""

from __future__ import annotations

import pytest
from builders.scenarios import PATIENT
from ground_truth.by_hand import SCENARIO, TOP_K

import psgdsim

pytestmark = pytest.mark.real

YOGI = {"server_optimizer": {"kind": "fed_yogi", "learning_rate": 0.1}}
RINGMASTER = {"kind": "parameter_server", "sync": "ringmaster", "delay_threshold": 1, "interrupt": True}
PERSONAL = {
    "kind": "fedavg",
    "client_fraction": 0.1,
    "local_steps": 3,
    "stragglers": 0.5,
    "local_parameters": ["bias"],
    "selection": {"kind": "power_of_choice", "pool": 2},
}
TWINS = {
    "fedavg": ({"client_fraction": 1.0, "local_epochs": 1, "proximal": 0.1, "control_variates": True, **YOGI}, {}),
    "personal fedavg": (PERSONAL, {"faults": [{"kind": "byzantine", "ranks": [1], "attack": {"kind": "label_flip"}}]}),
    "parameter_server": (
        {"aggregation": {"kind": "bucketing", "then": {"kind": "centered_clipping", "radius": 0.3}}},
        {"world_size": 3, "faults": [{"kind": "byzantine", "ranks": [1], "attack": {"kind": "alie", "z": 1}}]},
    ),
    "fedbuff": ({"buffer_size": 2}, {}),  # one client at a time, so that no order depends on time
    "fedasync": ({"proximal": 0.1}, {"faults": [{"kind": "byzantine", "ranks": [0, 1]}]}),  # and no codec
    "ringmaster": (RINGMASTER, {"world_size": 1}),  # with more, time decides what is dropped
    "choco_sgd": ({"graph": "complete"}, {"codec": TOP_K}),
    "marina": ({}, {"codec": TOP_K}),
    "one_bit_adam": ({"warmup_steps": 1}, {}),
    "bidirectional": (
        {"aggregation": {"kind": "median"}, "downlink": {"kind": "ef21", "codec": TOP_K}},
        {
            "codec": {"kind": "worker_momentum", "codec": TOP_K},
            "faults": [{"kind": "byzantine", "ranks": [1], "noise": 0.1}],
        },
    ),
}
RESUMED = ("one_bit_adam", "parameter_server")


@pytest.mark.parametrize("kind", TWINS)
def test_both_modes_end_with_the_same_bits_and_bytes(kind, tmp_path):
    settings, changes = TWINS[kind]
    scenario = {**SCENARIO, **PATIENT, "world_size": 2, "strategy": {"kind": kind, **settings}, **changes}
    sim = psgdsim.run(scenario, out=tmp_path / "sim")
    if kind in RESUMED:
        half = {**scenario, "max_steps": 4, "checkpoint": {"every": "4 steps"}}
        real = psgdsim.resume(psgdsim.run(half, mode="real", out=tmp_path / "real").folder, overrides="max_steps=8")
    else:
        real = psgdsim.run(scenario, mode="real", out=tmp_path / "real")
    assert real.summary["params_sha256"] == sim.summary["params_sha256"]
    assert real.summary["bytes"]["sent"] == sim.summary["bytes"]["sent"]
    for client in range(2) if settings is PERSONAL else ():
        assert real.client_params(client)["bias"].tolist() == sim.client_params(client)["bias"].tolist()


def test_a_real_ringmaster_applies_no_old_gradient_and_is_replayed(tmp_path):
    scenario = {**SCENARIO, **PATIENT, "world_size": 2, "strategy": RINGMASTER}
    real = psgdsim.run(scenario, mode="real", out=tmp_path / "real", overrides="real.record=order")
    assert real.summary["staleness"]["max"] == 0
    assert psgdsim.replay(real.folder).params_sha256 == real.summary["params_sha256"]


def test_personal_models_and_an_adaptive_bound_survive_a_real_resume(tmp_path):
    privacy = {"clip": {"quantile": 0.5}, "noise": 0}  # a real run's noise would differ from the simulation's
    strategy = {"kind": "fedavg", "client_fraction": 0.5, "local_parameters": ["bias"], "privacy": privacy}
    evaluate = {"every": "4 steps", "per_worker": True}
    scenario = {**SCENARIO, **PATIENT, "world_size": 2, "strategy": strategy, "evaluate": evaluate}
    sim = psgdsim.run(scenario, out=tmp_path / "sim")
    half = psgdsim.run(
        {**scenario, "max_steps": 4, "checkpoint": {"every": "4 steps"}}, mode="real", out=tmp_path / "real"
    )
    real = psgdsim.resume(half.folder, overrides=["max_steps=8", "real.record=order"])
    assert (real.summary["params_sha256"], real.summary["final"]) == (
        sim.summary["params_sha256"],
        sim.summary["final"],
    )
    for client in range(2):
        assert real.client_params(client)["bias"].tolist() == sim.client_params(client)["bias"].tolist()
    assert psgdsim.replay(real.folder).params_sha256 == real.summary["params_sha256"]


def test_a_resume_keeps_the_rows_of_clients_that_end_their_step_after_the_server(tmp_path):
    strategy = {"kind": "fedavg", "client_fraction": 1.0, "local_parameters": ["bias"]}
    evaluate = {"every": "2 steps", "per_worker": True}  # a client scores its own model after sending
    scenario = {**SCENARIO, **PATIENT, "world_size": 2, "strategy": strategy, "evaluate": evaluate, "max_steps": 2}
    half = psgdsim.run(scenario | {"checkpoint": {"every": "2 steps"}}, mode="real", out=tmp_path / "real")
    steps = psgdsim.resume(half.folder, overrides=["max_steps=3"]).steps
    for client in range(2):
        assert sorted(steps["version"][steps["rank"] == client]) == [1, 2, 3]
