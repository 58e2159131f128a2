"""Codes with pieces: the exact sum for any stragglers, the steps of synchronous SGD, and the bytes of the trade-off."""

from __future__ import annotations

import itertools
import math

import jax
import numpy as np
import pytest

from psgdsim.data.blocks.assignment import assign
from psgdsim.scenario import from_dict, load
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.strategies.coded.codes.constructions import no_straggler_code
from psgdsim.strategies.coded.codes.registry import as_code

EXACT = ["cyclic_repetition", "fractional_repetition"]


def largest_error(code, straggler_sets):
    """Send packets as float32, and return the largest error of the decoded sum, relative to the sum's norm."""
    gradients = np.random.default_rng(0).standard_normal((code.num_blocks, code.pieces, 16))
    rows = [code.row(worker).items() for worker in range(code.num_workers)]
    packets = np.float32([sum(np.atleast_1d(weight) @ gradients[block] for block, weight in row) for row in rows])
    errors = []
    for stragglers in straggler_sets:
        weights = code.weights([worker for worker in range(code.num_workers) if worker not in stragglers])
        assert weights.keys().isdisjoint(stragglers)
        decoded = sum(np.outer(weight, packets[worker]) for worker, weight in weights.items())
        errors.append(np.linalg.norm(decoded - gradients.sum(axis=0)))
    return max(errors) / np.linalg.norm(gradients.sum(axis=0))


@pytest.mark.parametrize("stragglers", range(9))
@pytest.mark.parametrize("name", EXACT)
def test_nine_workers_decode_for_every_set_of_stragglers(name, stragglers):
    for pieces in range(1, 10 - stragglers):
        code = as_code(name).build(9, stragglers, pieces)
        assert set(map(len, code.holders())) == {stragglers + pieces}
        assert largest_error(code, itertools.combinations(range(9), stragglers)) < 1e-5


@pytest.mark.parametrize(
    ("num", "stragglers", "pieces"), [(50, 5, 1), (50, 5, 3), (97, 0, 8), (255, 10, 2), (256, 2, 6), (256, 100, 1)]
)
@pytest.mark.parametrize("name", EXACT)
def test_many_workers_decode_with_small_errors(name, num, stragglers, pieces):
    generator = np.random.default_rng(1)
    neighbours = [range(first, first + stragglers) for first in range(12)]
    drawn = [generator.permutation(num)[:stragglers].tolist() for _ in range(8)]
    assert largest_error(as_code(name).build(num, stragglers, pieces), neighbours + drawn) < 6e-5


def test_groups_keep_the_load_of_one_ring_and_a_fallback_says_that_it_does_not():
    part = as_code("cyclic_repetition")
    assert {len(part.build(50, 5, 2).row(worker)) for worker in range(50)} == {7}
    assert "8 groups of workers" in part.check(part.build(50, 5))
    assert "fractional_repetition is used" in part.check(part.build(256, 100))
    assert "85 to 128 blocks" in part.check(part.build(256, 100))


def test_a_ring_that_passes_only_a_sample_of_the_sets_is_not_used():
    assert largest_error(as_code("cyclic_repetition").build(16, 3), itertools.combinations(range(16), 3)) < 1e-6


def test_a_small_ring_keeps_the_coefficients_of_earlier_releases():
    part = as_code("cyclic_repetition")
    assert part.build(6, 2).row(4) == pytest.approx({0: 1.11344069, 4: 1.0, 5: 0.10941792})
    assert part.build(6, 2, seed=1).row(4) != pytest.approx(part.build(6, 2).row(4))


def test_too_many_stragglers_and_pieces_are_refused_with_a_number_that_works():
    with pytest.raises(ValueError, match="pieces: expected at most 3 with 60 stragglers; got 20"):
        as_code("cyclic_repetition").build(256, 60, 20)
    assert as_code("cyclic_repetition").build(256, 60, 3).pieces == 3


@pytest.mark.parametrize("num", [1, 2, 7, 12, 23])
def test_without_stragglers_no_weight_exceeds_one(num):
    for redundancy in range(1, num + 1):
        code = no_straggler_code(num, assign("cyclic", num, redundancy).holders)
        assert set(np.unique(code.coefficients)) <= {-1, 0, 1}
        assert largest_error(code, [()]) < 2e-7


def simulate(scenario):
    outcome = run_sim(build(from_dict(scenario)))
    assert outcome.error is None
    return outcome


def shuffle(code, redundancy, assignment="cyclic"):
    return {"kind": "coded_shuffle", "code": code, "redundancy": redundancy, "assignment": assignment}


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "gradient_coding", "stragglers": 1, "pieces": 3},
        {"kind": "gradient_coding", "stragglers": 2, "pieces": 2, "code": "fractional_repetition"},
        shuffle("linear", 4),
        shuffle("linear", 1),
        shuffle("linear", "all but one"),
        shuffle("linear", 2, "subsets"),
        shuffle("ndc", 3, "duplicate"),
        shuffle("ndc", 2, "subsets"),
        shuffle("ndc", 6),
    ],
    ids=lambda strategy: " ".join(map(str, strategy.values())),
)
def test_adam_takes_the_steps_of_an_all_reduce(strategy, tiny):
    # Some pixels of the digits are always 0. Adam would turn rounding errors in their gradients into whole steps.
    scenario = tiny | {"world_size": 6, "batch_size": None, "global_batch_size": 47, "max_steps": 4}
    scenario |= {"optimizer": {"kind": "adam", "lr": 0.01}, "compute": {"kind": "exponential", "mean": "10 ms"}}
    uncoded = {"kind": "all_reduce"} | {key: strategy[key] for key in ("redundancy", "assignment") if key in strategy}
    coded, plain = (simulate(scenario | {"strategy": spec}).models for spec in (strategy, uncoded))
    for ours, theirs in zip(jax.tree.leaves(coded), jax.tree.leaves(plain), strict=True):
        np.testing.assert_allclose(ours, theirs, atol=2e-5)


@pytest.mark.parametrize(
    ("strategy", "multicast", "gradients"),
    [
        (shuffle("linear", 4), "native", 1 / 4),
        (shuffle("linear", 3, "duplicate"), "unicast", 5 / 3),
        (shuffle("ndc", 3, "duplicate"), "unicast", 3 / 3),  # nothing goes to the block's other holders
        (shuffle("ndc", 2, "subsets"), "native", math.comb(5, 1) / 2),
        ({"kind": "gradient_coding", "stragglers": 1, "pieces": 3}, "unicast", 1 / 3),
    ],
    ids=str,
)
def test_a_worker_sends_its_share_of_a_gradient(strategy, multicast, gradients):
    size = 1_200_000
    changes = [f"strategy={strategy}", f"topology.multicast={multicast}", f"model={{kind: sized, parameters: {size}}}"]
    outcome = run_sim(build(load("coded_speedup", [*changes, "world_size=6", "max_steps=1"])))
    assert outcome.reports[0].rows[-1]["bytes"] == pytest.approx(4 * size * gradients, rel=1e-3)


def test_on_slow_uplinks_the_code_beats_every_uncoded_run_on_any_number_of_the_workers():
    def step_time(strategy, world_size):
        network = ["topology.bandwidth=100 Mbit/s", "topology.uplink=1 Mbit/s", "max_steps=1"]
        network += ["topology.multicast=relay", "network.tcp=none"]
        return run_sim(
            build(load("coded_speedup", [*network, f"strategy={strategy}", f"world_size={world_size}"]))
        ).time

    bits = 32 * 26_122 / 3
    assert step_time(shuffle("linear", 3), 9) == pytest.approx(3 * 0.1 + bits / 1e6 + 8 * bits / 100e6, rel=5e-3)
    uncoded = ["ring", "ssgd", {"kind": "all_reduce", "algorithm": "broadcast"}]
    assert min(step_time(strategy, size) for strategy in uncoded for size in (1, 2, 3, 9)) == pytest.approx(0.9)
