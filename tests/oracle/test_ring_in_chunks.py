"""A ring all-reduce in chunks: closed forms of its time, the sums and bytes of the ring, and each chunk by hand."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.sim.network.chunked_ring import ChunkedRing
from psgdsim.sim.network.paths import PathFactory
from psgdsim.sim.network.ring_model import RingModel, RingRoutes


def ways(paces: list[float], delays: list[float]) -> RingRoutes:
    bandwidth = [1 / pace for pace in paces]
    paths = PathFactory(bandwidth, delays)
    return RingRoutes([paths.path((link,)) for link in range(len(paces))], bandwidth)


def one_by_one(starts: Any, nbits: Any, num: int, paces: Any, delays: Any) -> Any:
    """Return when each rank is done if every part has so many chunks, each sent on its own."""
    size = len(starts)
    free, come = list(starts), [[start] * num for start in starts]
    for phase in range(2 * (size - 1)):
        arrived = [[0.0] * num for _ in starts]
        for i in range(size):
            for k in range(num):
                free[i] = max(free[i], come[i][k]) + nbits[(i - phase) % size] / num * paces[i]
                arrived[(i + 1) % size][k] = free[i] + delays[i]
        come = arrived
    return [max(come[i][-1], free[i] + delays[i]) for i in range(size)]


@pytest.mark.parametrize("num", [1, 2, 5])
def test_a_ring_ends_when_its_chunks_do(num: int) -> None:
    rng = np.random.default_rng(num)
    starts, paces, delays = rng.uniform(0, 3, 5), rng.uniform(0.5, 2, 5).tolist(), rng.uniform(0, 4, 5).tolist()
    ring = ChunkedRing(ways(paces, delays), np.full(5, 10.0), 10.0 / num)
    course = ring.timing(starts)
    assert course.ends == pytest.approx(one_by_one(starts, [10.0] * 5, num, paces, delays))
    assert course.traffic.counters_until(1e9)[:, 0] == pytest.approx([80.0] * 5)


@pytest.mark.parametrize(("latency", "step"), [(3.0, 10.0), (9.0, 11.0)])
def test_latency_is_hidden_as_long_as_a_part_takes_longer(latency: float, step: float) -> None:
    star, starts, nbits = ways([1.0] * 4, [latency] * 4), np.zeros(4), np.full(4, 10.0)
    assert ChunkedRing(star, nbits, 2.0).timing(starts).ends == pytest.approx([5 * step + 10 + latency] * 4)
    assert ChunkedRing(star, nbits, 99.0).timing(starts).ends == pytest.approx(
        RingModel(star, nbits).timing(starts).ends
    )


SCENARIO: dict[str, Any] = small_scenario(
    "ring", world_size=4, batch_size=1, max_steps=2,
    model={"kind": "quadratic", "dim": 1000}, data={"kind": "none"}, optimizer={"kind": "sgd", "learning_rate": 0.1},
    compute={"kind": "constant", "time": "10 ms"},
    topology={"kind": "star", "bandwidth": "1 Mbit/s", "latency": "5 ms"},
)  # fmt: skip


@pytest.mark.parametrize("execution", ["batched", "exact"])
def test_chunking_changes_time_but_not_parameters_or_bytes(execution: str, tmp_path: Any) -> None:
    plain, chunked = (
        psgdsim.run({**SCENARIO, "execution": execution}, out=tmp_path / str(i), overrides=overrides).summary
        for i, overrides in enumerate([[], ["strategy.chunk=250 B", "strategy.channels=2"]])
    )
    assert chunked["params_sha256"] == plain["params_sha256"]
    assert chunked["bytes"] == plain["bytes"]
    part = 8 * plain["bytes"]["sent"][0] / 2 / 6 / 1e6
    assert plain["time_s"] == pytest.approx(2 * (0.01 + 6 * (part + 0.005)))
    step = max(part, 0.005 + 8 * 500 / 1e6)
    assert chunked["time_s"] == pytest.approx(2 * (0.01 + 5 * step + part + 0.005))


SIZED = SCENARIO | {
    "model": {"kind": "sized", "parameters": 4_000_000, "layers": 4},
    "compute": {"kind": "constant", "time": "0 s"},
    "topology": {"kind": "star", "bandwidth": "100 MB/s", "latency": "5 ms"},
}
LATER = {"faults": [{"kind": "crash", "rank": 0, "at": "1 h"}]}


@pytest.mark.parametrize(
    ("strategy", "changes", "num_rings"),
    [
        ({"bucket_size": "1 MiB"}, {}, 8),
        ({"double_buffer": True}, {"max_steps": 3}, 2),
        ({"on_peer_loss": "drop"}, LATER, 2),
        ({}, {"world_size": 4, "hosts": {"ranks_per_host": 2}}, 2),
        ({"kind": "diloco", "period": 1}, {}, 2),
        ({"kind": "local_sgd", "period": 1}, LATER, 2),
        ({"kind": "streaming_diloco", "period": 2, "fragments": 2, "delay": 0}, {"max_steps": 2}, 3),
    ],
)
def test_each_ring_pays_one_latency_wherever_it_runs(
    strategy: Any, changes: Any, num_rings: int, tmp_path: Any
) -> None:
    scenario = SIZED | changes | {"strategy": {"kind": "all_reduce", "chunk": "100 kB"} | strategy}
    scenario["real"] = {"coordinator_latency": "0 s"} if "on_peer_loss" in strategy else {}
    models = 1.5 if "fragments" in strategy else 2
    expected = models * 1.5 * 16e6 / 1e8 + num_rings * 0.005
    assert psgdsim.run(scenario, out=tmp_path / "run").summary["time_s"] == pytest.approx(expected, rel=1e-3)


@pytest.mark.parametrize("latency", ["1 ms", "50 ms"])
@pytest.mark.parametrize("chunk", ["100 kB", "1 GB"])
def test_one_message_per_rank_takes_as_long_as_the_recurrence(latency: str, chunk: str, tmp_path: Any) -> None:
    overrides = [f"topology.latency={latency}", f"strategy.chunk={chunk}"]
    exact, streamed = (
        psgdsim.run(SIZED | changes, out=tmp_path / str(i), overrides=overrides).summary
        for i, changes in enumerate([{}, {"changes": [{"kind": "jitter", "mean": "0.001 ns"}]}])
    )
    assert streamed["time_s"] == pytest.approx(exact["time_s"])
    assert streamed["bytes"] == exact["bytes"]


def test_rings_that_share_a_link_share_its_bandwidth(tmp_path: Any) -> None:
    topology = {"kind": "shared_medium", "bandwidth": "100 MB/s", "latency": "0 s"}
    summary = psgdsim.run(
        SIZED | {"topology": topology}, out=tmp_path / "run", overrides=["strategy.chunk=1 MiB"]
    ).summary
    assert summary["time_s"] == pytest.approx(summary["bytes"]["total"] / 1e8)


def test_survivors_of_a_crash_within_a_ring_get_the_sums_of_a_plain_one(tmp_path: Any) -> None:
    scenario = SCENARIO | {"max_steps": 4, "faults": [{"kind": "crash", "rank": 2, "at": "120 ms"}]}
    plain, chunked = (
        psgdsim.run(scenario, out=tmp_path / chunk, overrides=["strategy.on_peer_loss=drop", f"strategy.chunk={chunk}"])
        for chunk in ("null", "250 B")
    )
    assert chunked.summary["params_sha256"] == plain.summary["params_sha256"]
    assert chunked.summary["time_s"] < plain.summary["time_s"]


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        (["strategy.channels=2"], "channels: expected chunk beside it"),
        (["strategy.chunk=1 MiB", "strategy.algorithm=tree"], "chunk: expected algorithm 'ring'"),
        (["strategy.chunk=1 MiB", "network.model=fifo"], "network: expected neither model: fifo nor"),
    ],
)
def test_invalid_chunk_settings_are_refused(overrides: list[str], message: str, tmp_path: Any) -> None:
    with pytest.raises(PsgdsimError, match=message):
        psgdsim.run(SCENARIO, out=tmp_path / "run", overrides=overrides)
