"""The scenarios of large jobs for `many_ranks.py`."""

from __future__ import annotations

from typing import Any

BUCKETS = {"kind": "all_reduce", "bucket_size": "25 MiB"}
CHUNKS = {"channels": 2, "chunk": "1 MiB"}
NVLINK = {"ranks_per_host": 8, "loopback": {"bandwidth": "450 GB/s", "latency": "2 us", "per_rank": True}}
HSDP = {"kind": "all_reduce", "shard": {"stage": 3, "group": 8}, **CHUNKS}

METHODS: dict[str, dict[str, Any]] = {
    "plain ring": {"strategy": {"kind": "all_reduce"}},
    "buckets": {"strategy": BUCKETS},
    "buckets with chunk": {"strategy": BUCKETS | CHUNKS},
    "HSDP in groups of 8": {"strategy": HSDP, "hosts": NVLINK},
    "8-bit DiLoCo, direct": {
        "strategy": {"kind": "diloco", "period": 100, "algorithm": "direct"},
        "codec": {"kind": "block_quantize", "bits": 8},
        "max_steps": 100,
    },
}
NETWORKS = ("star", "fat tree", "four sites")


def topology(network: str, num_hosts: int) -> dict[str, Any]:
    """Return one of `NETWORKS`, with 400 Gbit/s for each host."""
    links = {"bandwidth": "400 Gbit/s", "latency": "5 us"}
    if network == "star":
        return {"kind": "star", **links}
    if network == "fat tree":
        return {"kind": "fat_tree", "k": next(k for k in range(2, 73, 2) if k**3 >= 4 * num_hosts), **links}
    return {
        "kind": "wan",
        "sites": ["a", "b", "c", "d"],
        "hosts_per_site": -(-num_hosts // 4),
        "bandwidth": [["100 Gbit/s"] * 4] * 4,
        "latency": [["10 ms"] * 4] * 4,
        "local_bandwidth": links["bandwidth"],
        "local_latency": links["latency"],
    }


def job(method: str, network: str, num_ranks: int, /, **changes: Any) -> dict[str, Any]:
    """Return one step or round of 1.2 billion parameters in 24 layers, with random compute times."""
    scenario = {
        "name": "large-job",
        "world_size": num_ranks,
        "batch_size": 1,
        "max_steps": 1,
        "model": {"kind": "sized", "parameters": 1_207_959_552, "dtype": "bfloat16", "layers": 24},
        "data": {"kind": "none"},
        "optimizer": {"kind": "adamw", "learning_rate": 0.0003},
        "compute": {"kind": "lognormal", "median": "1 s", "sigma": 0.05},
    }
    scenario |= METHODS[method] | changes
    num_hosts = -(-num_ranks // scenario.get("hosts", {}).get("ranks_per_host", 1))
    return {"topology": topology(network, num_hosts)} | scenario
