"""Jobs without values, drawn from a seed, that hold the group clock against single messages.

`python tests/support/draws/drawn_jobs.py RANKS JOBS` prints the errors of its times.
"""

from __future__ import annotations

import random
import statistics
import sys
from collections import defaultdict
from typing import Any

from psgdsim.base.errors import Interrupted
from psgdsim.core.trace import Outcome
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.group_clock.exactness import OnEstimate
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values.shapes import ShapeBackend

CHUNKS = {"channels": 2, "chunk": "256 KiB"}
STRATEGIES: dict[str, dict[str, Any]] = {
    "ring": {"kind": "all_reduce"},
    "chunks": {"kind": "all_reduce", **CHUNKS},
    "buckets": {"kind": "all_reduce", "bucket_size": "1 MiB"},
    "buckets in chunks": {"kind": "all_reduce", "bucket_size": "1 MiB", **CHUNKS},
    "double buffer": {"kind": "all_reduce", "double_buffer": True},
    "fsdp": {"kind": "all_reduce", "shard": {"stage": 2}, **CHUNKS},
    "hsdp": {"kind": "all_reduce", "shard": {"group": 4}, **CHUNKS},
    "islands": {"kind": "diloco", "period": 2, "shard": {"group": 4}},
    "replicas": {"kind": "diloco", "period": 2, "replicas": 4},
    "direct": {"kind": "all_reduce", "algorithm": "direct"},
    "8 bits": {"kind": "diloco", "period": 2, "algorithm": "direct"},
    "streaming": {"kind": "streaming_diloco", "period": 2, "fragments": 2, "delay": 1},
    "sparse": {"kind": "sparse_loco", "period": 2},
    "hierarchical": {"kind": "all_reduce", "algorithm": "hierarchical", "group_size": 4},
    "tree": {"kind": "all_reduce", "algorithm": "tree"},
    "halving": {"kind": "all_reduce", "algorithm": "halving_doubling"},
}
FAMILIES = {
    **dict.fromkeys(["fsdp", "hsdp", "islands"], "shards"),
    **dict.fromkeys(["direct", "8 bits", "sparse"], "all-to-alls"),
    **dict.fromkeys(["replicas", "hierarchical"], "rings in two levels"),
    **dict.fromkeys(["tree", "halving"], "trees"),
}
HOSTS: dict[str, dict[str, Any]] = {
    "single": {},
    "nvlink": {"ranks_per_host": 4, "loopback": {"bandwidth": "100 GB/s", "latency": "2 us", "per_rank": True}},
    "loopback": {"ranks_per_host": 4, "loopback": {"bandwidth": "10 GB/s", "per_rank": False}},
}
COMPUTE: dict[str, dict[str, Any]] = {
    "constant": {"kind": "constant", "time": "1 s"},
    "random": {"kind": "lognormal", "median": "1 s", "sigma": 0.1},
    "straggler": {"kind": "fixed_slow_set", "time": "1 s", "delay": "0.5 s", "ranks": [1]},
}
NETWORKS = ("star", "uneven", "two sites", "three sites", "fat tree")
FAULTS = ("restart", "drop", "wait", "at step", "slow", "freeze", "lasting freeze", "freezes", "cut")
CHANGES = ("change", "latency", "periodic", "two periodic", "down", "jitter", "loss", "background")


def _topology(draws: random.Random, network: str, num_hosts: int) -> dict[str, Any]:
    def rate(*choices: float) -> str:
        return f"{draws.choice(choices)} Gbit/s"

    local = {"bandwidth": rate(10, 25, 100), "latency": draws.choice(["5 us", "50 us"])}
    match network:
        case "uneven":
            hosts = [f"host{i}" for i in range(num_hosts)]
            links = [local | {"src": host, "dst": "switch", "bandwidth": rate(5, 10, 25)} for host in hosts]
            return {"kind": "custom", "hosts": hosts, "switches": ["switch"], "links": links}
        case "two sites":
            return {"kind": "dumbbell", **local, "bottleneck_bandwidth": rate(2, 10), "bottleneck_latency": "5 ms"}
        case "three sites":
            return {
                "kind": "wan",
                "sites": ["a", "b", "c"],
                "hosts_per_site": -(-num_hosts // 3),
                "bandwidth": [[rate(2, 5, 10) for _ in range(3)] for _ in range(3)],
                "latency": [[f"{2 + 3 * (i + j)} ms" for j in range(3)] for i in range(3)],
                **{f"local_{key}": value for key, value in local.items()},
            }
        case "fat tree":
            k = next(k for k in range(4, 73, 2) if k**3 >= 4 * num_hosts)
            return {"kind": "fat_tree", "k": k, **local, "oversubscription": draws.choice([1, 2])}
    return {"kind": "star", **local}


def _fault(draws: random.Random, fault: str, num: int) -> dict[str, Any]:
    where = {"rank": draws.randrange(num), "at": f"{draws.uniform(0.5, 3.9):.4f} s"}
    saved = {"checkpoint": {"every": "2 steps", "write_rate": "5 GB/s", "read_rate": "5 GB/s"}}
    crash = {"kind": "crash", "restart_after": "0.7 s"}
    several = [crash | {"rank": (where["rank"] + 5 * i) % num, "at_step": 4} for i in range(3)]
    lasting = {"faults": [{"kind": "freeze", **where, "for": "5 s"}], "real": {"heartbeat_timeout": "2 s"}}
    return {
        **dict.fromkeys(["restart", "drop", "wait"], saved | {"faults": [crash | where]}),
        "at step": saved | {"faults": several},
        "slow": {"faults": [{"kind": "slow", **where, "for": "1.5 s", "factor": 2}]},
        "freeze": {"faults": [{"kind": "freeze", **where, "for": "0.8 s"}]},
        "lasting freeze": saved | lasting,
        "freezes": {"faults": [{"kind": "freeze", "mtbf": f"{2 * num} s", "for": "0.3 s"}]},
        "cut": {"faults": [{"kind": "cut", "links": "*host1*", "at": where["at"], "for": "0.8 s"}]},
    }[fault]


def _changes(draws: random.Random, change: str, scenario: dict[str, Any]) -> list[dict[str, Any]]:
    at = f"{draws.uniform(0.5, 3.9):.4f} s"
    links = draws.choice(["*", "*host1*"])
    if change == "background":
        hosts = build(from_dict(scenario)).topology.build(scenario["world_size"]).hosts
        ends = {"from": hosts[1], "to": hosts[-1]}
        return [{"kind": "background", **ends, "size": draws.choice(["1 MB", "20 MB"]), "rate": "1 Gbit/s"}]

    def periodic(pattern: str) -> dict[str, Any]:
        return {"kind": "periodic", "links": pattern, "period": f"{draws.uniform(0.05, 1.5):.3f} s", "low": 0.2}

    rows = [[at, "*host1*", "3 Gbit/s"], ["4 s", "*host1*", "10 Gbit/s"]]
    return {
        "change": [{"kind": "bandwidth_trace", "rows": rows}],
        "latency": [{"kind": "latency_trace", "rows": [[at, links, "1 ms"]]}],
        "periodic": [periodic(links)],
        "two periodic": [periodic("*host0*"), periodic("*host1*")],
        "down": [{"kind": "link_down", "links": links, "at": at, "for": "0.8 s"}],
        "jitter": [{"kind": "jitter", "links": links, "mean": "200 us"}],
        "loss": [{"kind": "loss", "links": links, "probability": 1e-4}],
    }[change]


def job(seed: int, num: int, **chosen: str) -> tuple[dict[str, str], dict[str, Any]]:
    """Return the choices and the scenario of a job with `num` ranks, a multiple of 4; some choices may be given."""
    draws = random.Random(seed)
    choices = {
        "strategy": list(STRATEGIES)[seed % len(STRATEGIES)],
        "network": draws.choice(NETWORKS),
        "hosts": draws.choice(["single", *HOSTS]),
        "compute": draws.choice(["random", *COMPUTE]),
        "tcp": draws.choice(["none"] * 4 + ["linux", "nccl", "cm02"]),
        "fault": draws.choice(["none"] * 8 + [*FAULTS, *CHANGES]),
    } | chosen
    strategy = STRATEGIES[choices["strategy"]]
    if choices["fault"] in ("drop", "wait") and choices["strategy"] != "fsdp":
        strategy = strategy | {"on_peer_loss": choices["fault"]}
    hosts = HOSTS[choices["hosts"]]
    scenario = {
        "name": "drawn",
        "seed": seed,
        "world_size": num,
        "batch_size": 1,
        "max_steps": 4,
        "model": {"kind": "sized", "parameters": 150_000_000, "dtype": "bfloat16", "layers": 3, "width": 1000},
        "data": {"kind": "none"},
        "optimizer": {"kind": "sgd", "learning_rate": 0.1},
        "strategy": strategy,
        "codec": {"kind": "block_quantize", "bits": 8} if choices["strategy"] == "8 bits" else {"kind": "identity"},
        "topology": _topology(draws, choices["network"], num // hosts.get("ranks_per_host", 1)),
        "hosts": hosts,
        "compute": COMPUTE[choices["compute"]],
        "network": {"tcp": choices["tcp"]},
        "trace": "steps",
    }
    if choices["fault"] in FAULTS:
        scenario |= _fault(draws, choices["fault"], num)
    elif choices["fault"] in CHANGES:
        scenario["changes"] = _changes(draws, choices["fault"], scenario)
    return choices, scenario


def by_messages(scenario: dict[str, Any], *, has_shortcuts: bool = False) -> Outcome:
    """Return the outcome of every rank's program, with every message."""
    experiment = build(from_dict(scenario))
    return Simulation(experiment, values=ShapeBackend(), has_shortcuts=has_shortcuts, may_skip=False).run()


def by_group_clock(scenario: dict[str, Any], on_estimate: OnEstimate = lambda _: None) -> Outcome:
    """Return the outcome on the group clock, with estimates for any number of ranks."""
    return GroupClockRun(build(from_dict(scenario)), on_estimate=on_estimate).run()


def print_errors(num_ranks: int, num_jobs: int) -> None:
    """Print a table of the errors of the runs' times, and of their bytes."""
    errors = defaultdict(list)
    for seed in range(num_jobs):
        choices, scenario = job(seed, num_ranks)
        estimates = []
        quick, plain = by_group_clock(scenario, estimates.append), by_messages(scenario)
        for outcome in (quick, plain):
            if isinstance(outcome.error, Interrupted):  # a signal ends only the run, whose time would look wrong
                raise outcome.error
        nbytes = [sum(report.sent_nbytes for report in outcome.reports) for outcome in (quick, plain)]
        kind = FAMILIES.get(choices["strategy"], "rings") if estimates else "no estimate"
        if abs(quick.time / plain.time - 1) > 0.1:
            print(f"seed {seed}: {quick.time / plain.time - 1:+.0%}", *choices.values(), sep=" | ", flush=True)
        errors[kind].append((abs(quick.time / plain.time - 1), abs(nbytes[0] / nbytes[1] - 1)))
    print("kind | jobs | within 2 % | within 5 % | median | largest | with other bytes | largest")
    for kind, pairs in errors.items():
        times, sizes = zip(*pairs, strict=True)
        within = [sum(each <= limit for each in times) for limit in (0.02, 0.05)]
        cells = [len(times), *within, statistics.median(times), max(times)]
        print(kind, *(f"{each:.3g}" for each in [*cells, sum(map(bool, sizes)), max(sizes)]), sep=" | ")


if __name__ == "__main__":
    print_errors(*map(int, sys.argv[1:]))
