"""Checks of the communication loads of coded shuffles against the papers, as exact fractions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from psgdsim.cli.verify.checks import VerifyResult
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.testing.training import run_scenario

CCDC_LOADS = {(4, 2): "3/4", (4, 3): "1/3", (5, 2): "9/10", (5, 3): "8/15", (6, 2): "1", (6, 3): "2/3", (6, 5): "1/5"}
COMBINE_LOADS = {(4, 2): "5/4", (6, 3): "4/3"}
CDC_PACKETS = {(4, 2): "12", (5, 2): "30", (5, 3): "20", (5, 4): "5"}


def check_loads() -> Iterator[VerifyResult]:
    """Simulate one step of every coded shuffle and compare the communication load with theory.

    The load is the number of coded bytes per byte of requested values, as an exact fraction. A multicast counts once.
    """
    for (k, r), load in CCDC_LOADS.items():
        yield VerifyResult(
            f"ccdc K={k} r={r} load", load, _shuffle_summary("ccdc", k, r)["load_shuffle"], "arXiv 1805.01993"
        )
    for (k, r), load in COMBINE_LOADS.items():
        yield VerifyResult(
            f"combine K={k} r={r} load", load, _shuffle_summary("combine", k, r)["load_shuffle"], "(2K-r-1)/K"
        )
    for (k, r), packets in CDC_PACKETS.items():
        coded = _shuffle_summary("cdc_all_gather", k, r)
        yield VerifyResult(f"cdc_all_gather K={k} r={r} packets", packets, coded["packets_per_step"], "(r+1) C(K,r+1)")
        yield VerifyResult(
            f"cdc_all_gather K={k} r={r} load", coded["load_expected"], coded["load_shuffle"], "arXiv 1604.07086"
        )


def _shuffle_summary(code: str, world_size: int, redundancy: int) -> dict[str, Any]:
    scenario = {
        "name": "verify-coded",
        "world_size": world_size,
        "model": {"kind": "softmax_regression"},
        "data": {"kind": "synthetic_classification"},
        "global_batch_size": 60,
        "optimizer": {"kind": "sgd", "learning_rate": 0.1},
        "strategy": {"kind": "coded_shuffle", "code": code, "redundancy": redundancy},
        "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us", "multicast": "native"},
        "max_steps": 1,
        "evaluate": {"every": None},
    }
    experiment = build(from_dict(scenario))
    rows = [row for report in run_scenario(experiment).reports for row in report.rows]
    summary: dict[str, Any] = experiment.strategy.summarize(world_size, rows)["coded"]
    return summary
