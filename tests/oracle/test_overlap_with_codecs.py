"""Buckets, double buffers and fragments with codecs that take several rounds, and under `timed_as`."""

from __future__ import annotations

import itertools
from typing import Any

import numpy as np
import pytest
from builders.scenarios import small_scenario, star

import psgdsim

POWER_SGD = {"kind": "error_feedback", "codec": {"kind": "power_sgd", "rank": 2}}
BUCKETS = {"kind": "all_reduce", "bucket_size": "100 B"}
LARGE = {"parameters": 8_000_000, "layers": 8, "width": 1000}
SCENARIO: dict[str, Any] = small_scenario(
    "overlap", world_size=3, batch_size=8, max_steps=4,
    model={"kind": "mlp", "hidden": [8]}, optimizer={"kind": "sgd", "learning_rate": 0.1},
    topology=star("100 MB/s", "1 ms"), compute={"kind": "constant", "time": "1 s"}, without=["strategy"],
)  # fmt: skip
SIZED = {"model": {"kind": "sized", **LARGE}, "data": {"kind": "none"}}


@pytest.fixture
def run(tmp_path):
    numbers = itertools.count()
    return lambda **changes: psgdsim.run(SCENARIO | changes, out=tmp_path / str(next(numbers)))


@pytest.mark.parametrize(
    ("pieces", "whole"),
    [
        (BUCKETS, {"kind": "all_reduce"}),
        (
            {"kind": "streaming_diloco", "period": 2, "fragments": 1, "delay": 0, "mixing": 0.0},
            {"kind": "diloco", "period": 2, "outer_learning_rate": 0.4},
        ),
    ],
)
def test_power_sgd_treats_each_array_alike_in_any_piece(pieces, whole, run):
    found, expected = (run(strategy=strategy, codec=POWER_SGD) for strategy in (pieces, whole))
    assert found.summary["bytes"]["payload_total"] == expected.summary["bytes"]["payload_total"]
    for name, array in expected.params.items():
        np.testing.assert_allclose(found.params[name], array, atol=1e-5)


def test_all_rings_but_those_of_the_last_bucket_are_hidden(run):
    seconds = run(strategy=BUCKETS, codec=POWER_SGD, **SIZED).summary["time_s"] / 4
    ring = 4 * (0.001 + 2 * 1000 * 4 / 3 / 1e8)
    assert seconds == pytest.approx(1 + 2 * ring, abs=1e-4)


@pytest.mark.parametrize(
    "strategy",
    [
        BUCKETS,
        {"kind": "all_reduce", "double_buffer": True},
        {"kind": "all_reduce", "shard": {"group": 2}},
        {"kind": "streaming_diloco", "period": 2, "fragments": 1, "delay": 1},
    ],
)
def test_eight_bits_that_take_no_time_are_not_slower_than_32(strategy, run):
    job = SIZED | {"world_size": 4, "strategy": strategy | {"algorithm": "direct"}, "max_steps": 6}
    wide, narrow = (run(**job, codec=codec).summary["time_s"] for codec in ("identity", {"kind": "block_quantize"}))
    assert narrow <= wide


CRASH = {"faults": [{"kind": "crash", "rank": 1, "at": "1.9 s", "restart_after": "0.5 s"}]}


@pytest.mark.parametrize(
    ("policy", "changes"),
    [("fail", {}), ("drop", CRASH | {"codec": POWER_SGD}), ("fail", CRASH | {"checkpoint": {"every": "1 step"}})],
)
def test_each_model_of_timed_as_has_its_own_buckets(policy, changes, run):
    strategy = BUCKETS | {"on_peer_loss": policy}
    timed, sized = (run(strategy=strategy, **changes, **model) for model in ({"timed_as": LARGE}, SIZED))
    assert timed.summary["status"] == "completed"
    assert timed.summary["time_s"] == pytest.approx(sized.summary["time_s"])
    assert timed.summary["bytes"] == sized.summary["bytes"]
    if policy == "fail":
        assert timed.summary["params_sha256"] == run(strategy=strategy).summary["params_sha256"]
