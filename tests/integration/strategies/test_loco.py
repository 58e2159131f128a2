"""DiLoCo's descendants: what they refuse, what they send, and how they go on without a worker."""

from __future__ import annotations

import math
from contextlib import nullcontext

import jax
import numpy as np
import pytest
from builders.loco_runs import NBYTES, SCENARIO, WORKERS, run

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.refusals import check_new_experiment, check_new_scenario
from psgdsim.strategies.local.async_diloco import RoundLengths
from psgdsim.strategies.local.chunked_top_k import ChunkedTopK, pack_elias_fano, unpack_elias_fano


@pytest.mark.parametrize(
    ("kind", "settings", "message"),
    [
        ("diloco", {"replicas": 3}, r"replicas: expected a divisor of world_size \(4\); got 3"),
        *(
            (kind, {"outer_optimizer": {"kind": "adam"}, "outer_momentum": 0.5}, "outer_optimizer: expected no outer_")
            for kind in ("diloco", "streaming_diloco", "decoupled_diloco")
        ),
        ("sparta", {"outer_momentum": 0.5}, "expected a period beside"),
        ("async_diloco", {"momentum_share": 0.3}, "momentum_share: expected at most 1 / momentum_delay, 1/4; got 0.3"),
        ("decoupled_diloco", {"quorum": 5}, "quorum: expected at most world_size"),
        ("decoupled_diloco", {"period": 2}, "expected at most one fragment per step"),
        ("decoupled_diloco", {"max_lead": 7}, "max_lead: expected at least period / fragments, 8; got 7"),
        ("halos", {"region_size": 5}, "region_size: expected at most world_size"),
        *((kind, {}, "codec: expected identity") for kind in ("demo", "sparse_loco", "sparta", "no_loco")),
    ],
)
def test_invalid_strategy_settings_are_refused(kind, settings, message):
    with pytest.raises(ScenarioError, match=message):
        from_dict({**SCENARIO, "strategy": {"kind": kind, **settings}, "codec": {"kind": "cast"}})


def test_a_momentum_share_without_a_delay_is_refused():
    def check(delay):
        strategy = {"kind": "async_diloco", "momentum_delay": delay, "momentum_share": 0.1}
        check_new_scenario(from_dict({**SCENARIO, "strategy": strategy}))

    check(2)
    with pytest.raises(ScenarioError, match=r"strategy\.momentum_share has no effect"):
        check(1)


@pytest.mark.parametrize(("hidden", "period", "used"), [([4], 4, 3), ([4], 6, None), ([], 4, None), ([], 3, 2)])
def test_a_period_that_the_models_fragments_do_not_divide_is_refused(hidden, period, used):
    strategy = {"kind": "decoupled_diloco", "period": period, "fragments": 3}
    experiment = build(from_dict({**SCENARIO, "model": {"kind": "mlp", "hidden": hidden}, "strategy": strategy}))
    with pytest.raises(ScenarioError, match=f"write `strategy.period: {used}`") if used else nullcontext():
        check_new_experiment(experiment)


@pytest.mark.parametrize(("rounded", "steps"), [(math.floor, [8, 8, 4, 2, 1]), (math.ceil, [8, 8, 4, 3, 1])])
def test_the_last_digits_of_a_clock_do_not_change_a_period(rounded, steps):
    seconds = dict(enumerate([0.3, 0.1 + 0.2, 0.6 - 1e-12, 0.9, 30.0]))
    pace = RoundLengths(8, is_dynamic=True, rounding=rounded, step_seconds=seconds)
    assert [pace.steps(worker) for worker in seconds] == steps


@pytest.mark.parametrize(
    ("kind", "settings", "nbytes"),
    [
        ("diloco", {"period": 3, "replicas": 2}, (4 * 6 + 12 * 2 * 2) * NBYTES),
        ("sparta", {"density": 0.25, "algorithm": "tree"}, 12 * 6 * NBYTES / 4),
        ("no_loco", {"period": 3}, 4 * 4 * NBYTES),
        # Of the bias 4 values with 4 low and 8 unary bits; of the weight 12 with 36 and 24.
        ("demo", {"k": 2, "chunk": 4}, 12 * 4 * 3 * (16 * 4 + 1 + 1 + 5 + 3)),
    ],
)
def test_bytes_by_hand(kind, settings, nbytes):
    assert sum(report.payload_nbytes for report in run(kind, settings).reports) == nbytes


@pytest.mark.parametrize(("size", "count"), [(7, 7), (1000, 31), (2**20, 2)])
def test_packed_indices_round_trip(size, count):
    there_and_back = jax.jit(lambda places: unpack_elias_fano(pack_elias_fano(places, size), size, count))
    drawn = np.sort(np.random.default_rng(0).choice(size, count, replace=False))
    for places in (np.arange(count), np.arange(size - count, size), drawn):
        np.testing.assert_array_equal(there_and_back(places), places)


def test_sent_values_plus_residual_conserve_the_update_for_any_shape():
    top, generator = ChunkedTopK(4, k=3, has_dct=True, bits=2), np.random.default_rng(0)
    update = [generator.standard_normal(shape, np.float32) for shape in ((), (0, 3), (2, 3, 5))]
    message, left = jax.jit(top.extract)(update, update, 0.5, 1.0)
    for sent, rest, array in zip(jax.jit(top.merge)([message], [3], update), left, update, strict=True):
        np.testing.assert_allclose(np.add(sent, rest), 1.5 * array, atol=1e-5)


@pytest.mark.parametrize(
    ("kind", "settings"), [("async_diloco", {"grace": "1 s"}), ("decoupled_diloco", {"quorum": 4})]
)
def test_workers_may_be_lost_and_come_back(kind, settings):
    faults = [
        {"kind": "crash", "rank": 0, "at": "2.5 s"},
        {"kind": "crash", "rank": 1, "at": "4 s", "restart_after": "3 s"},
    ]
    reports = run(kind, {**settings, "period": 3, "on_peer_loss": "drop"}, faults=faults).reports
    assert (len(reports[0].rows), reports[1].rows[-1]["incarnation"], reports[WORKERS].rows[-1]["step"]) == (2, 2, 12)
    with pytest.raises(PsgdsimError, match="rank 0"):
        run(kind, {**settings, "period": 3, "on_peer_loss": "fail"}, faults=faults)


@pytest.mark.parametrize(("grace", "merged"), [("0 s", 2), (None, 4)])
def test_grace_period_includes_slow_workers_without_blocking(grace, merged):
    reports = run("decoupled_diloco", {"period": 6, "fragments": 1, "quorum": 2, "grace": grace}).reports
    assert {row["merged"] for row in reports[WORKERS].rows} == {merged}
    np.testing.assert_allclose(np.diff([row["time"] for row in reports[0].rows]), 8 / 7.5)


def test_more_parameters_than_32_bits_count():
    huge = {"model": {"kind": "sized", "parameters": 2**32, "layers": 2}, "data": {"kind": "none"}, "max_steps": 1}
    assert sum(report.payload_nbytes for report in run("sparta", {"density": 2**-8}, **huge).reports) == 6 * 4 * 2**24
    with pytest.raises(PsgdsimError, match="model: expected arrays of at most 1073741824 values; got 2147483648"):
        run("demo", {}, **huge)
