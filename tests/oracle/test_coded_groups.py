"""`hierarchical` with a codec whose payloads cannot be summed: values against numpy, and times by hand."""

from __future__ import annotations

import itertools
from typing import Any

import numpy as np
import pytest
from builders.scenarios import PATIENT, small_scenario, star

import psgdsim
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

GROUPS = {"kind": "all_reduce", "algorithm": "hierarchical", "group_size": 2}
SMALL: dict[str, Any] = small_scenario(
    "groups", world_size=4, global_batch_size=9, max_steps=1,
    model={"kind": "quadratic", "dim": 15, "noise": 1.0}, data={"kind": "none", "num_samples": 600},
    optimizer={"kind": "sgd", "learning_rate": 0.1}, strategy=GROUPS, codec={"kind": "top_k", "k": 2},
    topology=star("100 MB/s", "0 s"), compute={"kind": "constant", "time": "0 s"}, execution="exact",
)  # fmt: skip
SIZED = SMALL | {
    "global_batch_size": 512,
    "model": {"kind": "sized", "parameters": 100_000_000, "layers": 4},
    "codec": {"kind": "block_quantize", "bits": 8},
    "hosts": {"ranks_per_host": 2},
}
STATEFUL = SMALL | {
    "max_steps": 3,
    "strategy": GROUPS | {"double_buffer": True},
    "codec": {"kind": "error_feedback", "codec": SMALL["codec"]},
}


@pytest.fixture
def run(tmp_path):
    numbers = itertools.count()
    return lambda base, mode="sim", **changes: psgdsim.run(base | changes, mode=mode, out=tmp_path / str(next(numbers)))


def top_2(parts):
    return np.where(np.abs(parts) >= np.sort(np.abs(parts))[..., -2:-1], parts, 0)


def test_only_the_means_of_groups_and_their_mean_are_encoded(run):
    task = build(from_dict(SMALL)).task
    start = task.init.function(0, None).params
    ids = [np.concatenate([task.blocks(4).ids(1, rank) for rank in group]) for group in ((0, 1), (2, 3))]
    [name] = start
    parts = [np.append(each[name], 0).reshape(4, 4) for each in task.gradients.function([start] * 2, ids)[1]]
    mean = top_2(np.average(top_2(np.array(parts)), axis=0, weights=[5, 4])).ravel()[:15]
    np.testing.assert_allclose(run(SMALL).params[name], start[name] - 0.1 * mean, atol=1e-6)


@pytest.mark.parametrize("size", [2, 128])
def test_a_byte_per_value_crosses_between_hosts_and_four_stay_within(size, run):
    hosts = {"ranks_per_host": size, "loopback": {"bandwidth": "1 GB/s", "latency": "0 s", "per_rank": True}}
    scenario = {key: value for key, value in SIZED.items() if key != "execution"}
    summary = run(scenario, world_size=4 * size, hosts=hosts, strategy=GROUPS | {"group_size": size}).summary
    within, between = 2 * (size - 1) / size * 4e8, 2 * 3 / 4 * 1e8
    assert summary["time_s"] == pytest.approx(within / 1e9 + between / 1e8, rel=0.005)
    assert summary["bytes"]["total"] == pytest.approx(4 * (size * within + between), rel=0.005)


def test_buckets_hide_the_second_on_the_link_but_not_the_time_of_the_codec(run):
    timed = SIZED | {"compute": {"kind": "constant", "time": "6 s"}, "codec_rate": "1 GB/s"}
    plain = run(timed).summary["time_s"]
    buckets = run(timed, strategy=GROUPS | {"bucket_size": "25 MiB"}).summary["time_s"]
    assert plain > 6 + 1 + 0.7  # 200 MB are encoded, decoded twice, and half of them encoded again
    assert plain - buckets == pytest.approx(1, rel=0.01)


def test_workers_that_no_longer_fit_the_groups_average_directly(run):
    lost = {"faults": [{"kind": "crash", "rank": 3, "at_step": 1}], "max_steps": 2}
    grouped, direct = (
        run(SMALL | lost, strategy=strategy | {"on_peer_loss": "drop"}).summary
        for strategy in (GROUPS, {"kind": "all_reduce", "algorithm": "direct"})
    )
    assert grouped["params_sha256"] == direct["params_sha256"]


@pytest.mark.real
def test_real_mode_has_the_same_bits(run):
    assert run(STATEFUL | PATIENT, "real").summary["params_sha256"] == run(STATEFUL).summary["params_sha256"]
