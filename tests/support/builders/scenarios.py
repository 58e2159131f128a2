"""The builder of test scenarios. A test states only its changes, and the keys that its expected value depends on."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

HEARTBEAT_TIMEOUT = "60 s"
"""Long enough that a loaded machine is no failure; for real runs in tests that are not about timeouts."""

PATIENT = {"real": {"heartbeat_timeout": HEARTBEAT_TIMEOUT}}
"""The scenario keys that set `HEARTBEAT_TIMEOUT`."""


def star(bandwidth: str | None, latency: str, **keys: Any) -> dict[str, Any]:
    """Return the `topology` of a star; a bandwidth of `None` is unlimited."""
    return {"kind": "star", "bandwidth": bandwidth, "latency": latency, **keys}


def with_ideal_costs(scenario: Mapping[str, Any]) -> dict[str, Any]:
    """Return a scenario in which only the stated times and links count, as in a calculation by hand."""
    ideal = {"compute": {"kind": "constant", "time": "0 s"}, **scenario}
    if isinstance(network := scenario.get("network", {}), Mapping):
        ideal["network"] = {"tcp": "none", "replies": "together", **network}
    if "script" in scenario:
        return ideal
    compute = ideal["compute"]
    has_device = isinstance(compute, Mapping) and (compute.get("kind") == "flops" or "device" in compute)
    ideal = {"server_rate": None, **({} if has_device else {"codec_rate": None}), **ideal}
    if isinstance(hosts := scenario.get("hosts"), Mapping):
        ideal["hosts"] = {"loopback": {"bandwidth": None, "latency": "0 s"}, **hosts}
    if isinstance(checkpoint := scenario.get("checkpoint"), Mapping):
        ideal["checkpoint"] = {"write_rate": None, "read_rate": None, **checkpoint}
        ideal["real"] = {"startup_time": "0 s", **scenario.get("real", {})}
    return ideal


def small_scenario(name: str = "small", *, without: Collection[str] = (), **changes: Any) -> dict[str, Any]:
    """Return a new scenario that trains a softmax regression, on a star whose messages take no time.

    It has `with_ideal_costs`.

    Expected values all over the tests depend on these defaults, so do not change them.

    Args:
        name: the scenario's name.
        without: keys of the default to leave out.
        changes: scenario keys. Each replaces the default's whole value, and `global_batch_size` replaces `batch_size`.
    """
    defaults = {
        "name": name,
        "world_size": 3,
        "model": {"kind": "softmax_regression"},
        "data": {"kind": "digits"},
        "batch_size": 4,
        "optimizer": {"kind": "sgd", "learning_rate": 0.1},
        "strategy": {"kind": "all_reduce"},
        "topology": star(None, "0 s"),
        "max_steps": 4,
    }
    if "global_batch_size" in changes:
        del defaults["batch_size"]
    scenario = with_ideal_costs(defaults | changes)
    for key in without:
        del scenario[key]
    return scenario


def sized_scenario(name: str = "sized", *, parameters: int | str = 12, **changes: Any) -> dict[str, Any]:
    """Return a `small_scenario` without values: the model `sized` with `parameters`, no data, and batches of one."""
    defaults = {"model": {"kind": "sized", "parameters": parameters}, "data": {"kind": "none"}, "batch_size": 1}
    if "global_batch_size" in changes:
        del defaults["batch_size"]
    return small_scenario(name, **defaults | changes)


SMALL = small_scenario(
    seed=3, batch_size=16, max_steps=20, evaluate={"every": "5 steps"}, **PATIENT, without=["strategy"]
)
"""The base of many real runs; each adds a strategy."""

SIZED = sized_scenario(
    batch_size=16,
    topology=star("1 Tbit/s", "0 s", multicast="native"),
    compute={"kind": "constant", "time": "20 ms", "rows": 16},
)
"""Steps take 20 ms, and messages almost no time."""
