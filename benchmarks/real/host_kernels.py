"""Measure what real training gains from `Kernel.on_host`, and from the floating-point flags that part of it needs.

The training is that of `run.py`. All variants compute the same bits, so one run alternates between them every few
steps, and a drift in the machine's speed affects them alike. This file is also the plugin that switches the ranks.

    python benchmarks/real/host_kernels.py [--ranks 2] [--turns 20]

Prints JSON: the mean wall and CPU time of a step of rank 0 [s], and their ratios to those of the first variant.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import Any

from psgdsim.base.xla import rounding
from psgdsim.core.node import Kernel
from psgdsim.real.worker.node import RealNode

VARIANTS = ("as shipped", "without flags", "without on_host")
NUM_STEPS = 5
"""Consecutive steps of one variant; the first is not counted."""


def variant_of(step: int) -> str:
    """Return the variant of a step, counted from 1."""
    return VARIANTS[(step - 1) // NUM_STEPS % len(VARIANTS)]


def install() -> None:
    """Make the rank of this process switch variants, and record its CPU time after each step."""
    compute, end_step, is_like_jax = RealNode.compute, RealNode.end_step, rounding.is_like_jax
    variant = VARIANTS[0]

    async def switched_compute(node: RealNode, kernel: Kernel, *arguments: Any) -> Any:
        is_off = variant == "without on_host" and kernel.forwards is None
        return await compute(node, replace(kernel, on_host=None) if is_off else kernel, *arguments)

    def timed_end_step(node: RealNode, step: int, moment: Any = None) -> None:
        nonlocal variant
        node.record(cpu=time.process_time())
        end_step(node, step, moment)
        variant = variant_of(step + 1)

    RealNode.compute, RealNode.end_step = switched_compute, timed_end_step
    rounding.is_like_jax = lambda: variant != "without flags" and is_like_jax()


def main() -> None:
    """Measure and print JSON."""
    sys.path.insert(0, str(Path(__file__).resolve().parent))
    from run import rows_of

    parser = argparse.ArgumentParser(description="Measure the kernels that real mode runs in numpy.")
    parser.add_argument("--ranks", type=int, default=2, help="the number of ranks")
    parser.add_argument("--turns", type=int, default=20, help="how often each variant is measured")
    arguments = parser.parse_args()
    turn = NUM_STEPS * len(VARIANTS)
    strategy = {"kind": "all_reduce", "algorithm": "ring"}
    rows = rows_of(arguments.ranks, (arguments.turns + 1) * turn, strategy, plugins=["host_kernels"])
    counted = [i for i in range(turn, len(rows)) if i % NUM_STEPS]  # the first turn compiles
    results: dict[str, dict[str, float]] = {variant: {} for variant in VARIANTS}
    for name, column in (("wall", "time"), ("cpu", "cpu")):
        for variant, result in results.items():
            steps = [i for i in counted if variant_of(i + 1) == variant]
            result[name] = fmean(float(rows[i][column]) - float(rows[i - 1][column]) for i in steps)
            result[f"{name} ratio"] = result[name] / results[VARIANTS[0]][name]
    print(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
else:
    install()
