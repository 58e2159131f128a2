"""TCP's windows, slow start and headers against closed forms."""

from __future__ import annotations

from typing import Any

import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.scenario import load
from psgdsim.scenario.examples import copy_example
from psgdsim.sim.network.flows import simulate_flows

LINK = {"src": "a", "dst": "b", "bandwidth": "1 Gbit/s", "latency": "10 ms"}
NETWORK = {"kind": "custom", "hosts": ["a", "b"], "links": [LINK]}


def seconds(nbytes: float, **tcp: Any) -> float:
    return float(simulate_flows(NETWORK, [("a", "b", nbytes, 0.0)], tcp)[0])


@pytest.mark.parametrize(("streams", "rate"), [(1, 8 * 1e6 / 0.02), (2, 8 * 2e6 / 0.02), (4, 1e9)])
def test_a_stream_sends_a_window_per_round_trip(streams: int, rate: float) -> None:
    assert seconds(1e8, window=1e6, streams=streams) == pytest.approx(0.01 + 8e8 / rate)


def test_a_sender_that_pauses_loses_a_round_trip_each_time() -> None:
    assert seconds(1e8, pause_every=1e7, mtu=9001) == pytest.approx(0.01 + 0.8 * 9015 / 8949 + 10 * 0.02)


def test_a_round_takes_its_fixed_time_and_that_of_its_extra_bytes(tiny: dict[str, Any], tmp_path: Any) -> None:
    scenario = {**tiny, "world_size": 4, "max_steps": 2, "compute": {"kind": "constant", "time": "1 ms"}}
    scenario["topology"] = star("8 Mbit/s", "0 s")
    plain, more = (
        psgdsim.run({**scenario, "strategy": {"kind": "all_reduce", **keys}}, out=tmp_path / str(len(keys))).summary
        for keys in ({}, {"round_time": "3 s", "extra_bytes": "4 MB"})
    )
    assert more["time_s"] - plain["time_s"] == pytest.approx(2 * (3 + 6), rel=1e-3)  # 6 parts of 1 MB a step
    assert more["bytes"]["total"] - plain["bytes"]["total"] == pytest.approx(2 * 4 * 6e6, rel=1e-3)
    assert more["params_sha256"] == plain["params_sha256"]


@pytest.mark.parametrize(("preset", "has_chunks"), [("nccl", True), ("gloo", True), ("linux", False)])
def test_init_writes_a_preset(preset: str, *, has_chunks: bool, tmp_path: Any, monkeypatch: Any) -> None:
    monkeypatch.chdir(tmp_path)
    file = copy_example("ring_8nodes", preset)
    assert (load(file).network.tcp, "chunk: 1 MiB" in file.read_text()) == (preset, has_chunks)


def test_headers_take_their_part() -> None:
    assert seconds(1e8, mtu=9001) == pytest.approx(0.01 + 0.8 * 9015 / 8949)


@pytest.mark.parametrize(("segments", "num"), [(10, 0), (30, 1), (70, 2), (150, 3)])
def test_a_connection_begins_with_ten_segments_and_doubles_them(segments: int, num: int) -> None:
    """The last of 10, 20, 40 ... segments leaves so many round trips after the first ones."""
    last = 10 * 2**num * 1448 * 8 / 1e9
    assert seconds(segments * 1448, slow_start=True) == pytest.approx(0.01 + 0.02 * num + last)


@pytest.mark.parametrize(("pause", "times"), [("50 ms", 1), ("1 s", 3)])
def test_only_idle_connections_are_slow(pause: str, times: int, tmp_path: Any) -> None:
    scenario = sized_scenario(
        "idle", world_size=2, parameters=10**6, max_steps=3,
        evaluate={"every": None}, strategy={"kind": "all_reduce", "algorithm": "broadcast"},
        compute={"kind": "constant", "time": pause}, topology=star("1 Gbit/s", "10 ms"),
    )  # fmt: skip
    quick, slow = (
        psgdsim.run({**scenario, "network": {"tcp": tcp}}, out=tmp_path / str(i)).summary["time_s"]
        for i, tcp in enumerate([{}, {"slow_start": True}])
    )
    first = 8 * 14480 / 1e9
    lost = sum(0.02 - first * 2**i for i in range(8))  # 14480 * 2**8 bytes are more than a round trip carries
    assert slow - quick == pytest.approx(times * lost)


@pytest.mark.parametrize(
    ("tcp", "message"),
    [
        ({"window": 1e6, "gamma": 1e6}, "window: expected no gamma beside it"),
        ({"mtu": 1500, "bandwidth_factor": 0.9}, "mtu: expected no bandwidth_factor"),
        ({"slow_start": True, "latency_factor": 13.0}, "slow_start: expected no latency_factor"),
        ({"streams": 4}, "streams: expected window or slow_start beside it"),
    ],
)
def test_invalid_tcp_settings_are_refused(tcp: dict[str, Any], message: str) -> None:
    with pytest.raises(PsgdsimError, match=message):
        seconds(1.0, **tcp)
