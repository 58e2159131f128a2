"""Federated, robust and few-bit methods: what is refused, odd schedules, and workers that come and go."""

from __future__ import annotations

import pytest
from builders.fault_cases import BASE
from ground_truth.by_hand import SCENARIO, TOP_K

import psgdsim
from psgdsim.base.errors import PeerLost, ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.testing.training import run_scenario

SERVER = {"kind": "parameter_server"}
RINGMASTER = {**SERVER, "sync": "ringmaster", "delay_threshold": 3}
KRUM = {"aggregation": {"kind": "krum"}}
FAULTY = {"faults": [{"kind": "byzantine", "ranks": [1]}]}
BUCKETS = {"aggregation": {"kind": "bucketing", "then": {"kind": "trimmed_mean"}}}


def attack(kind, **settings):
    return {"faults": [{"kind": "byzantine", "ranks": [1], "attack": {"kind": kind}, **settings}]}


@pytest.mark.parametrize(
    ("strategy", "changes", "message"),
    [
        ({**SERVER, **KRUM}, {}, "strategy.aggregation: expected the updates of at least 5 workers at a time; got 4"),
        ({**SERVER, "sync": "backup", "backup": 1, **KRUM}, {}, "at least 5 workers at a time; got 3"),
        ({"kind": "bidirectional", **KRUM}, {}, "at least 5 workers at a time; got 4"),
        ({"kind": "fedavg", "client_fraction": 0.5, **KRUM}, {}, "at least 5 workers at a time; got 2"),
        ({"kind": "fedavg", "control_variates": True, **KRUM}, {}, "expected null with control_variates"),
        ({**SERVER, "sync": "async", **KRUM}, {}, "aggregation: only with sync 'bsp', 'backup', 'k_sync' or 'k_async'"),
        ({**SERVER, "aggregation": {"kind": "crum"}}, {}, "did you mean 'krum'"),
        ({**SERVER, "sync": "ringmaster"}, {}, "sync: needs delay_threshold"),
        ({**SERVER, "interrupt": True}, {}, "interrupt: only with sync 'ringmaster'"),
        ({"kind": "one_bit_adam"}, {"codec": {"kind": "sign"}}, "codec: expected identity"),
        ({"kind": "one_bit_adam"}, {"optimizer": {"kind": "adam"}}, "optimizer: expected sgd .*; got 'adam'"),
        (SERVER, {**FAULTY, "world_size": 1}, "ranks: expected workers, 0 to 0; got 1"),
        ({**SERVER, **BUCKETS}, {}, "at least 5 workers at a time; got 4"),
        ({"kind": "all_reduce"}, attack("ipm"), "attack: it sees the honest updates.*; got 'all_reduce'"),
        ({**SERVER, "sync": "async"}, attack("alie"), "attack: it sees the honest updates"),
        (SERVER, attack("ipm", noise=1.0), "either an attack, or factor and noise"),
        (SERVER, attack("label_flip"), "wrong labels need a model that classifies"),
        (SERVER, attack("label_flip", at_step=2), "at_step: expected 1 with wrong labels"),
        ({"kind": "fedavg", "local_epochs": 2, "local_steps": 3}, {}, "either local_steps or local_epochs"),
        ({"kind": "fedavg", "local_epochs": 1, "stragglers": 0.5}, {}, "local_steps of 2 or more; got 1"),
        ({"kind": "fedavg", "control_variates": True, "local_parameters": ["x"]}, {}, "none with control_variates"),
        ({"kind": "laq"}, FAULTY, "need a strategy that passes its updates to .*; got 'laq'"),
        ({"kind": "all_reduce"}, {**FAULTY, "codec": {"kind": "power_sgd"}}, "need strategy.algorithm 'broadcast'"),
    ],
)
def test_invalid_strategy_settings_are_refused(strategy, changes, message):
    with pytest.raises(ScenarioError, match=message):
        from_dict({**BASE, "strategy": strategy, **changes})


@pytest.mark.parametrize("strategy", [{"kind": "fedbuff", "buffer_size": 3}, {**RINGMASTER, "delay_threshold": 5}])
def test_run_survives_crashes_and_restarts_unless_all_workers_are_lost(strategy):
    scenario = {**BASE, "data": {"kind": "none", "num_samples": 8}, "strategy": {**strategy, "on_peer_loss": "drop"}}
    crashes = [{"kind": "crash", "rank": rank, "at": "150 ms"} for rank in range(4)]
    outcome = run_scenario({**scenario, "faults": [{**crashes[0], "restart_after": "100 ms"}, *crashes[2:]]})
    assert outcome.reports[4].rows[-1]["step"] == 6
    assert outcome.reports[0].rows[-1]["incarnation"] == 2
    with pytest.raises(PeerLost):
        run_scenario({**scenario, "faults": crashes})


def test_extended_marina_run_equals_an_uninterrupted_one(tmp_path):
    scenario = {**SCENARIO, "world_size": 2, "strategy": {"kind": "marina"}, "codec": {"kind": "ef21", "codec": TOP_K}}
    half = psgdsim.run({**scenario, "max_steps": 4, "checkpoint": {"every": "4 steps"}}, out=tmp_path / "half")
    runs = psgdsim.resume(half.folder, overrides="max_steps=8"), psgdsim.run(scenario, out=tmp_path / "whole")
    assert runs[0].summary["params_sha256"] == runs[1].summary["params_sha256"]


@pytest.mark.parametrize("kind", ["fedbuff", "fedasync"])
def test_asynchronous_clients_take_a_fixed_number_of_local_steps(tiny, tmp_path, kind):
    tiny["strategy"] = {"kind": kind, "local_steps": 3}
    steps = psgdsim.run(tiny, out=tmp_path / "run").steps
    assert steps["samples"][steps["rank"] < 3][0] == 3 * tiny["batch_size"]
    tiny["strategy"]["local_epochs"] = 2
    with pytest.raises(ScenarioError, match="expected either local_steps or local_epochs; got 3 and 2"):
        from_dict(tiny)
