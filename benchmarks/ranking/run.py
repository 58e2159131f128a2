"""Rank four methods with several widths of the transformer, all on one clock: the table in docs/large_models.md."""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from typing import Any, Final

import psgdsim

SCENARIO: Final = {
    "name": "ranking",
    "seed": 1,
    "world_size": 4,
    "data": {"kind": "text", "context": 32},
    "batch_size": 8,
    "optimizer": {"kind": "adamw", "learning_rate": 0.01},
    "timed_as": {"parameters": 124_000_000, "dtype": "bfloat16"},
    "compute": {"kind": "flops", "device": "h100", "tokens": 65536},
    "topology": {"kind": "star", "bandwidth": "10 Gbit/s", "latency": "1 ms"},
    "evaluate": {"every": "10 steps", "max_rows": 128},
    "trace": "steps",
}
METHODS: Final[dict[str, dict[str, Any]]] = {
    "PowerSGD": {
        "strategy": {"kind": "all_reduce"},
        "codec": {"kind": "error_feedback", "codec": {"kind": "power_sgd", "rank": 2}},
    },
    "local SGD": {"strategy": {"kind": "local_sgd", "period": 10}},
    "DiLoCo": {"strategy": {"kind": "diloco", "period": 10, "outer_learning_rate": 0.7, "outer_momentum": 0.5}},
}


def summary_of(scenario: dict[str, Any]) -> dict[str, Any]:
    """Run a scenario in a temporary folder."""
    with tempfile.TemporaryDirectory() as folder:
        return psgdsim.run(scenario, out=Path(folder, "run")).summary


def main() -> None:
    """Print each method's time to the test loss that all-reduce has after `--steps` steps."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("widths", type=int, nargs="*", default=[16, 32, 64])
    parser.add_argument("--steps", type=int, default=80)
    options = parser.parse_args()
    for width in options.widths:
        base = SCENARIO | {"model": {"kind": "transformer", "width": width, "depth": 1, "heads": 2}}
        plain = summary_of(base | {"strategy": {"kind": "all_reduce"}, "max_steps": options.steps})
        loss, size = plain["final"]["test_loss"], plain["timed_as"]["small_parameters"]
        print(f"width {width}, {size:,} parameters, loss {loss:.3f}\n  all-reduce: {plain['time_s']:.1f} s", flush=True)
        for name, method in METHODS.items():
            found = summary_of(base | method | {"target": {"metric": "test_loss", "value": loss}, "max_steps": 300})
            more = "" if found["ended_by"] == "target" else "more than "
            print(f"  {name}: {more}{found['time_s']:.1f} s, {found['steps']} steps", flush=True)


if __name__ == "__main__":
    main()
