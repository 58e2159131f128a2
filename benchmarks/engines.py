"""How much faster are the engine `vectorized` and the tape than single calls?

    python benchmarks/engines.py [--workers 8,64] [--gradients 8192] [--models softmax,perceptron]

Each scenario is simulated with `execution: batched` and with `execution: exact` in this process, both after a run that
compiles. Tracing the batched programs is part of every run, so it is counted, and longer runs gain more. `ratio` is the
CPU time of `exact` over that of `batched`; `wall_ratio` needs an idle machine. The softmax regression has
650 parameters, and the perceptron 784-128-128-10 has 118,282. Prints JSON; times in seconds.
"""

from __future__ import annotations

import argparse
from typing import Any

from sync_sgd import STRATEGIES, scenario_of
from timing import print_results, simulate

ASYNCHRONOUS = {"kind": "parameter_server", "sync": "async"}
MODELS = {"softmax": ["model={kind: softmax_regression}", "data.num_features=64"], "perceptron": []}

# With the full timeline, `event-driven` would simulate each message of a ring instead of taking the shortcut.
COMMON = ["trace=steps", "compute={kind: exponential, mean: 1 ms}"]


def compare(strategy: dict[str, Any], model: str, num_workers: int, num_gradients: int) -> dict[str, Any]:
    """Time one scenario in both engines."""
    scenario = scenario_of(num_workers, strategy, max(2, num_gradients // num_workers))
    batched = [*COMMON, *MODELS[model]]
    exact = [*batched, "execution=exact"]
    simulate(scenario, batched)
    simulate(scenario, [*exact, "max_steps=2"])
    fast, slow = simulate(scenario, batched), simulate(scenario, exact)
    return {
        "engines": [each.summary["engine"] for each in (fast, slow)],
        "ways": fast.summary["ways"],
        "simulated_s": [each.summary["time_s"] for each in (fast, slow)],
        "cpu_s": [fast.cpu, slow.cpu],
        "ratio": slow.cpu / fast.cpu,
        "wall_ratio": slow.wall / fast.wall,
    }


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", default="8,64")
    parser.add_argument("--gradients", type=int, default=8192, help="of all workers together, in one run")
    parser.add_argument("--models", default=",".join(MODELS))
    options = parser.parse_args()
    print_results(
        [
            {"strategy": name, "model": model, "workers": num, **compare(strategy, model, num, options.gradients)}
            for name, strategy in (STRATEGIES | {"asynchronous": ASYNCHRONOUS}).items()
            for model in options.models.split(",")
            for num in map(int, options.workers.split(","))
        ]
    )


if __name__ == "__main__":
    main()
