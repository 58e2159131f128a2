"""The algorithm `direct` with codecs that cannot be summed, against a numpy loop."""

from __future__ import annotations

from dataclasses import replace

import jax
import numpy as np
import pytest
from builders.scenarios import sized_scenario, star
from ground_truth import by_hand
from ground_truth.by_hand import RATE, SCENARIO, STEPS, N, gradient, gradients, start, vector

import psgdsim
from psgdsim.core import wire
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.strategies import Postprocessor, postprocessed
from psgdsim.testing.training import run_scenario

DIRECT = {"kind": "all_reduce", "algorithm": "direct"}
EIGHT_BITS = {"kind": "block_quantize", "bits": 8, "block_size": 8}
SIGNS = {"kind": "error_feedback", "codec": {"kind": "scaled_sign"}}


def eight_bits(part):
    """Round to 255 levels; a part is one block."""
    scale = abs(part).max(axis=-1, keepdims=True) / 127
    return np.rint(part / scale) * scale


def scaled_sign(part):
    return abs(part).mean(axis=-1, keepdims=True) * np.where(part >= 0, 1, -1)


class Direct:
    """Averages the rows of a matrix of 24 columns, whose last part ends with one zero if 5 ranks share it."""

    def __init__(self, code, *, has_feedback=False, weights=(1 / N,) * N):
        self.code, self.keeps, self.weights = code, float(has_feedback), np.array(weights)
        self.residuals = [0.0, 0.0]

    def sent(self, stage, parts):
        parts = parts + self.residuals[stage]
        decoded = self.code(parts)
        self.residuals[stage] = self.keeps * (parts - decoded)
        return decoded

    def __call__(self, updates):
        num = len(updates)
        parts = np.pad(updates, [(0, 0), (0, -24 % num)]).reshape(num, num, -1)
        means = np.tensordot(self.weights, self.sent(0, parts), 1)
        means.reshape(-1)[24:] = 0
        return self.sent(1, means).ravel()[:24]


def sgd(mean, updates=gradients):
    w = start()
    for step in range(1, STEPS + 1):
        w = w - RATE * mean(updates(w, step))
    return w


def assert_follows(model, expected):
    assert abs(expected - start()).max() > 0.05
    assert abs(vector(model) - expected).max() < 1e-6


@pytest.mark.parametrize("mode", ["sim", pytest.param("real", marks=pytest.mark.real)])
def test_diloco_with_eight_bits_has_the_parameters_and_bytes_of_the_loop(mode, tmp_path):
    num, strategy = 3, {"kind": "diloco", "period": 2, "algorithm": "direct", "outer_momentum": 0}
    scenario = SCENARIO | {"world_size": num, "strategy": strategy, "codec": EIGHT_BITS}
    w, mean = start(), Direct(eight_bits, weights=[1 / num] * num)
    order = build(from_dict(scenario)).task.blocks(num)
    for first in range(1, STEPS, 2):
        own = np.tile(w, (num, 1))
        for step in (first, first + 1):
            own -= RATE * np.stack([gradient(own[rank], order.ids(step, rank)) for rank in range(num)])
        w = w + 0.7 * mean(own - w)
    result = psgdsim.run(scenario, mode=mode, out=tmp_path)
    assert_follows(result.params, w)
    frame = wire.nbytes({"scales": np.zeros(1, np.float32), "codes": np.zeros(8, np.uint8)})
    assert result.summary["bytes"]["sent"] == [STEPS // 2 * 2 * (num - 1) * frame] * num


def test_both_encodings_have_error_feedback_and_ranks_weigh_by_their_samples():
    scenario = SCENARIO | {"strategy": DIRECT, "codec": SIGNS, "batch_size": None, "global_batch_size": 17}
    experiment = build(from_dict(scenario))
    order, outcome = experiment.task.blocks(N), run_scenario(experiment)
    assert set(order.rows) == {3, 4}
    mean = Direct(scaled_sign, has_feedback=True, weights=np.array(order.rows) / 17)
    assert_follows(
        outcome.models[0], sgd(mean, lambda w, step: np.stack([gradient(w, order.ids(step, i)) for i in range(N)]))
    )
    assert len({report.digest for report in outcome.reports}) == 1


def test_momentum_inside_other_codecs_is_applied_once():
    inner = {"kind": "worker_momentum", "momentum": 0.5, "codec": {"kind": "scaled_sign"}}
    outcome = by_hand.run(DIRECT, codec={"kind": "leafwise", "codec": inner})
    running, mean = np.zeros((N, 24)), Direct(scaled_sign)

    def of_running_means(updates):
        running[:] = (running + updates) / 2
        return mean(running)

    assert_follows(outcome.models[0], sgd(of_running_means))


def test_a_postprocessor_gets_each_whole_update_once():
    experiment = build(from_dict(SCENARIO | {"strategy": DIRECT, "codec": EIGHT_BITS}))
    halve_bias = Postprocessor("halve", lambda update, _: jax.tree.map(lambda leaf: leaf / (3 - leaf.ndim), update))
    outcome = run_scenario(replace(experiment, strategy=postprocessed(experiment.strategy, halve_bias)))
    factors = np.where(np.arange(24) < by_hand.CLASSES, 0.5, 1)
    assert_follows(outcome.models[0], sgd(Direct(eight_bits), lambda w, step: factors * gradients(w, step)))


def test_timed_as_changes_no_value():
    outcome = by_hand.run(DIRECT, codec=EIGHT_BITS, timed_as={"parameters": 10**10})
    assert_follows(outcome.models[0], sgd(Direct(eight_bits)))
    assert outcome.reports[0].payload_nbytes == STEPS * 2 * (N - 1) * (10**10 // N) * 3 // 2  # 4 + 8 bytes per block


@pytest.mark.parametrize("num", [1, 4])
def test_a_lossless_packed_codec_gives_the_mean_with_one_worker_or_more_than_parameters(num):
    problem = {"model": {"kind": "quadratic", "dim": 3, "noise": 0.1}, "data": {"kind": "none"}, "world_size": num}
    coded = by_hand.trained(DIRECT, codec={"kind": "top_k", "ratio": 1, "index_coding": "auto"}, **problem)
    assert coded == pytest.approx(by_hand.trained(DIRECT, **problem), abs=1e-6)


def test_residuals_start_again_when_the_parts_change():
    faults = [{"kind": "join", "rank": N - 1, "at_step": 4}]
    outcome = by_hand.run(DIRECT | {"on_peer_loss": "drop"}, codec=SIGNS, faults=faults)
    members = [row["members"] for row in outcome.reports[0].rows]
    assert set(members) == {4, 5}
    means = {num: Direct(scaled_sign, has_feedback=True, weights=[1 / num] * num) for num in (4, 5)}
    expected = sgd(
        lambda updates: means[len(updates)](updates), lambda w, step: gradients(w, step)[: members[step - 1]]
    )
    assert_follows(outcome.models[0], expected)


LARGE = sized_scenario(
    "large", world_size=14, parameters=10**10, max_steps=2,
    strategy={"kind": "diloco", "period": 2}, codec={"kind": "block_quantize"}, topology=star("1 Gbit/s", "1 ms"),
    compute={"kind": "constant", "time": "1 s"},
)  # fmt: skip


def test_ten_billion_parameters_cross_each_link_twice_in_eight_bits():
    outcome = run_scenario(build(from_dict(LARGE)))
    assert outcome.time - 2 == pytest.approx(2 * 13 / 14 * 10**10 * (8 + 32 / 2048) / 1e9 + 0.002, rel=1e-6)
