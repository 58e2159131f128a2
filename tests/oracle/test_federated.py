"""Federated and asynchronous methods against loops in numpy, their limit cases, and the points they converge to."""

from __future__ import annotations

import itertools

import numpy as np
import pytest
from builders.scenarios import star
from ground_truth.bounds import at_least
from ground_truth.by_hand import RATE, STEPS, N, agree, batch, gradient, run, shard, start, task, trained, vector

from psgdsim.base import rng
from psgdsim.cli.verify.checks import at_most, compare

FEDAVG = {"kind": "fedavg", "client_fraction": 0.6, "local_epochs": 2}


def local(x, client, serial, mu=0.0, shift=0.0):
    """Return a client's model after two epochs, and the number of its steps."""
    y, num = x, 0
    for epoch in (2 * serial - 2, 2 * serial - 1):
        order = rng.stream(task().seed, "local epoch", client, epoch).permutation(shard(client))
        for ids in np.split(order, range(4, len(order), 4)):
            y, num = y - RATE * (gradient(y, ids) + mu * (y - x) + shift), num + 1
    return y, num


def drawn(number):
    return rng.stream(task().seed, "clients", number).choice(N, 3, replace=False)


def mean_change(x, number, mu=0.0):
    clients = drawn(number)
    return np.average([local(x, i, number, mu)[0] - x for i in clients], 0, [len(shard(i)) for i in clients])


def test_fedprox_matches_a_reference_loop(row):
    x = start()
    for number in range(1, STEPS + 1):
        x = x + mean_change(x, number, mu=0.7)
    row(agree("FedProx", trained({**FEDAVG, "proximal": 0.7}), x, "a loop after arXiv 1812.06127"))


def test_scaffold_matches_a_reference_loop(row):
    x, rows = start(), np.array([len(shard(i)) for i in range(N)])
    assert len(set(rows)) > 1
    controls = np.zeros((N, len(x)))
    for number in range(1, STEPS + 1):
        c, changes = np.average(controls, 0, rows), []
        for i in drawn(number):
            y, num = local(x, i, number, shift=c - controls[i])
            controls[i] += (x - y) / (num * RATE) - c
            changes.append(y - x)
        x = x + 1.5 * np.average(changes, 0, rows[drawn(number)])
    got = trained({**FEDAVG, "control_variates": True, "server_optimizer": {"kind": "sgd", "learning_rate": 1.5}})
    row(agree("SCAFFOLD", got, x, "a loop after arXiv 1910.06378"))


def test_fedavgm_matches_a_reference_loop(row):
    x, v = start(), 0
    for number in range(1, STEPS + 1):
        v = 0.9 * v + mean_change(x, number)
        x = x + v
    got = trained({**FEDAVG, "server_optimizer": {"kind": "momentum", "learning_rate": 1.0}})
    row(agree("FedAvgM", got, x, "a loop after arXiv 1909.06335"))


@pytest.mark.parametrize(("name", "kind"), [("FedAdam", "fed_adam"), ("FedYogi", "fed_yogi")])
def test_fedadam_and_fedyogi_match_a_reference_loop(name, kind, row):
    x, m, v = start(), 0, 0.01**2
    for number in range(1, STEPS + 1):
        d = mean_change(x, number)
        m = 0.9 * m + 0.1 * d
        v = 0.99 * v + 0.01 * d**2 if kind == "fed_adam" else v - 0.01 * d**2 * np.sign(v - d**2)
        x = x + 0.1 * m / (np.sqrt(v) + 0.01)
    got = trained({**FEDAVG, "server_optimizer": {"kind": kind, "learning_rate": 0.1, "tau": 0.01}})
    row(agree(name, got, x, "a loop after arXiv 2003.00295"))


def test_scaffold_finds_the_optimum_though_clients_are_late_and_crash(row):
    changes = {
        "optimizer": {"kind": "sgd", "learning_rate": 0.1, "weight_decay": 1.0},
        "compute": {"kind": "shifted_exponential", "shift": "1 s", "mean": "0.2 s"},
        "faults": [{"kind": "crash", "rank": 1, "at": "20 s", "restart_after": "5 s"}],
        "topology": star(None, "0.3 s"),
        "max_steps": 60,
    }
    strategy = {**FEDAVG, "full_batch": True, "on_peer_loss": "drop", "quorum": 0.6, "timeout": "5.2 s"}
    outcomes = [run({**strategy, "control_variates": has}, **changes) for has in (False, True)]
    assert outcomes[1].reports[N].rows[-1]["dropped"] > 0
    everything = np.concatenate([shard(i) for i in range(N)])
    plain, corrected = (abs(gradient(w, everything) + w).max() for w in (vector(each.models) for each in outcomes))
    row(at_least("FedAvg: gradient where it ends", 0.01, plain, "clients drift"))
    row(at_most("SCAFFOLD: gradient where it ends", 1e-4, corrected, "the optimum is its fixed point"))


# --- without rounds: each loop keeps its own clock ------------------------------------------------------------------

SLOWNESS = np.sqrt([1.0, 2, 3, 11, 37])
UNLIKE = {
    "compute": {"kind": "constant", "time": "1 s"},
    "faults": [{"kind": "slow", "rank": i, "factor": float(each), "at": "0 s"} for i, each in enumerate(SLOWNESS)],
}
"""No two workers are ever done at the same time."""


def serve(size, change, most=np.inf, mu=0.0):
    """Return the model and all staleness, with three clients at a time; `change(x, sent, y, tau)` is one's share."""
    x, now, active, turns, draws, seen = start(), 0.0, {}, [0] * N, itertools.count(1), []
    for number in range(1, STEPS + 1):
        buffer = []
        while len(buffer) < size:
            generator = rng.stream(task().seed, "clients", number, next(draws))
            for i in generator.choice(sorted({*range(N)} - {*active}), 3 - len(active), replace=False):
                turns[i] += 1
                active[i] = now + SLOWNESS[i] * 2 * len(shard(i)) / 4, number, x, local(x, i, turns[i], mu)[0]
            now, then, sent, y = active.pop(min(active, key=lambda i: active[i][0]))
            if number - then <= most:
                buffer.append(change(x, sent, y, number - then))
                seen.append(number - then)
        x = x + np.mean(buffer, 0)
    return x, sorted(seen)


def staleness_of(outcome):
    return sorted(each["staleness"] for report in outcome.reports[:N] for each in report.rows)


def test_fedbuff_matches_a_reference_loop(row):
    x, seen = serve(2, lambda _x, sent, y, tau: 0.8 * (y - sent) / np.sqrt(1 + tau), most=2)
    settings = {"buffer_size": 2, "max_staleness": 2, "server_optimizer": {"kind": "sgd", "learning_rate": 0.8}}
    outcome = run({**FEDAVG, "kind": "fedbuff", **settings}, **UNLIKE)
    assert staleness_of(outcome) == seen
    assert outcome.reports[N].rows[-1]["dropped"] > 0
    row(agree("FedBuff", vector(outcome.models), x, "a loop after arXiv 2106.06639"))


@pytest.mark.parametrize(("name", "hinge"), [("polynomial", None), ("hinge", 1)])
def test_fedasync_matches_a_reference_loop(name, hinge, row):
    def change(x, _sent, y, tau):
        alpha = 0.6 * ((tau + 1) ** -0.5 if hinge is None else 1 if tau <= hinge else 1 / (0.5 * (tau - hinge) + 1))
        return (1 - alpha) * x + alpha * y - x

    x, seen = serve(1, change, mu=0.1)
    assert max(seen) > 1
    got = trained({**FEDAVG, "kind": "fedasync", "hinge": hinge, "proximal": 0.1}, **UNLIKE)
    row(agree(f"FedAsync, {name}", got, x, "a loop after arXiv 1903.03934"))


def test_the_staleness_and_bytes_of_fedbuff(row):
    outcome = run({"kind": "fedbuff", "client_fraction": 0.8, "buffer_size": 2}, **UNLIKE, max_steps=60)
    row(compare("FedBuff: mean staleness", 3 / 2, np.mean(staleness_of(outcome)), "(M - 1) / K", 0.05))
    sent = sum(report.payload_nbytes for report in outcome.reports) / (4 * len(start()))
    row(compare("FedBuff: models sent", 2 * 2 * 60 + 3, sent, "2 K per step, and M - 1 calls without an answer"))


@pytest.mark.parametrize("interrupt", [False, True])
def test_ringmaster_matches_a_reference_loop(interrupt, row):
    x, k, draws = start(), 0, [1] * N
    busy = {i: (SLOWNESS[i], 0, x) for i in range(N)}
    while k < N * STEPS:
        first = min(busy, key=lambda i: busy[i][0])
        now, version, read = busy[first]
        if k - version < 4:
            x, k = x - RATE * gradient(read, batch(draws[first], first)), k + 1
        for i in range(N):
            if i == first or (interrupt and k - busy[i][1] >= 4):
                busy[i], draws[i] = (now + SLOWNESS[i], k, x), draws[i] + 1
    outcome = run(
        {"kind": "parameter_server", "sync": "ringmaster", "delay_threshold": 4, "interrupt": interrupt}, **UNLIKE
    )
    assert (max(staleness_of(outcome)), outcome.time) == (3, pytest.approx(now))
    name = f"Ringmaster ASGD {'with' if interrupt else 'without'} stops"
    row(agree(name, vector(outcome.models), x, "a loop after arXiv 2501.16168"))


@pytest.mark.parametrize(
    ("settings", "other"),
    [
        ({"delay_threshold": 999}, {"sync": "async"}),
        ({"delay_threshold": 1, "interrupt": True}, {"sync": "k_sync", "k": 1}),
    ],
)
def test_ringmaster_reduces_to_async_and_k_sync_in_its_limit_cases(settings, other):
    ours, theirs = (
        trained({"kind": "parameter_server", **each}, **UNLIKE) for each in ({"sync": "ringmaster", **settings}, other)
    )
    np.testing.assert_array_equal(ours, theirs)
