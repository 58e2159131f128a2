"""Is psgdsim as fast at many small runs as the loop that a researcher would write?

    python benchmarks/small_runs/run.py [PART ...] [--workers 8,100] [--gradients 4000] [--hidden 32] [--only asgd,ssp]

Every `ratio` is psgdsim's CPU time, with that of its child processes, over the loop's. psgdsim has its defaults, and
writes its run folders. The loops in `loops.py` get the same evaluations. The parts are:

    study    a sweep over 3 methods, `--rates` and `--seeds`, in one new process, with the compiled programs on disk
    methods  one run of each method, after one that compiles
    own      the same for the numpy strategy and the numpy codec of the manual
    module   the same for a PyTorch module, against its own loop; without evaluations
    fixed    the command for a run of one step, over `import jax`; and a further run of five steps in a sweep [s]

The model is a perceptron with tanh, on normal clusters of the digits' size. Each run has `--gradients` gradients, or
twenty steps if that is more. Prints JSON.
"""

from __future__ import annotations

import os

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # numpy's idle threads would count against the loops

import argparse
import itertools
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import guide_parts  # noqa: F401 - registers them
import loops
import numpy as np

sys.path.insert(0, str(Path(__file__).parents[1]))
from timing import print_results

import psgdsim

Row = dict[str, Any]


class Method(NamedTuple):
    """A strategy with its loop and codec, and the gradients in one of its steps, given the workers."""

    strategy: dict[str, Any]
    loop: loops.Loop
    codec: dict[str, Any] | None = None
    gradients_per_step: Callable[[int], int] = lambda num_workers: num_workers


RING = {"kind": "all_reduce"}
CLIENTS = {"client_fraction": 1.0, "local_steps": loops.PERIOD}
TOP_K = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": loops.RATIO}}
METHODS = {
    "all_reduce": Method(RING, loops.synchronous),
    "ssgd": Method({"kind": "ssgd"}, loops.synchronous),
    "asgd": Method({"kind": "asgd"}, loops.asynchronous),
    "ssp": Method({"kind": "ssp", "staleness_bound": loops.BOUND}, partial(loops.asynchronous, bound=loops.BOUND)),
    "fedavg": Method({"kind": "fedavg", **CLIENTS}, loops.rounds, None, lambda num: num * loops.PERIOD),
    "fedbuff": Method(
        {"kind": "fedbuff", "buffer_size": loops.BUFFER, **CLIENTS},
        loops.buffered,
        gradients_per_step=lambda _: loops.BUFFER * loops.PERIOD,
    ),
    "local_sgd": Method({"kind": "local_sgd", "period": loops.PERIOD}, loops.local_steps),
    "diloco": Method(
        {"kind": "diloco", "period": loops.PERIOD}, partial(loops.local_steps, outer_rate=0.7, momentum=0.9)
    ),
    "d_psgd": Method({"kind": "d_psgd"}, loops.ring_gossip),
    "ad_psgd": Method({"kind": "ad_psgd"}, loops.asynchronous_gossip),
    "top_k": Method(RING, partial(loops.synchronous, encode=loops.top_k), TOP_K),
    "top_k_server": Method({"kind": "ssgd"}, partial(loops.synchronous, encode=loops.top_k), TOP_K),
    "power_sgd": Method(RING, loops.power_sgd, {"kind": "power_sgd", "rank": loops.RANK}),
    "qsgd": Method(RING, partial(loops.synchronous, encode=loops.qsgd), {"kind": "qsgd", "levels": loops.LEVELS}),
    "gradient_coding": Method({"kind": "gradient_coding", "stragglers": 1}, loops.gradient_coding),
    "median": Method(
        {"kind": "parameter_server", "aggregation": {"kind": "median"}}, partial(loops.synchronous, combine=np.median)
    ),
}
OWN = {
    "own_strategy": Method({"kind": "my_numpy"}, loops.synchronous),
    "own_codec": Method(
        RING, partial(loops.synchronous, encode=loops.random_share), {"kind": "random_share", "share": loops.RATIO}
    ),
}
STUDIED = ("all_reduce", "asgd", "local_sgd")
MIN_STEPS = 20
NUM_TEST_SAMPLES = 200


def cpu_seconds(function: Callable[[], Any]) -> tuple[float, Any]:
    """Return the CPU time of a call and of the processes that end in it [s], and its result."""
    start = sum(os.times()[:4])
    result = function()
    return max(sum(os.times()[:4]) - start, 0.001), result


def scenario_of(method: Method, num_workers: int, options: argparse.Namespace) -> dict[str, Any]:
    """Return the scenario of a method."""
    num_gradients = max(options.gradients, MIN_STEPS * num_workers)
    return {
        "name": "small",
        "world_size": num_workers,
        "model": {"kind": "mlp", "hidden": options.hidden},
        "data": {
            "kind": "synthetic_classification",
            "num_samples": options.samples,
            "num_features": options.features,
            "num_classes": loops.NUM_CLASSES,
            "separation": 0.3,
        },
        "batch_size": options.batch_size,
        "optimizer": {"kind": "sgd", "learning_rate": loops.RATE},
        "strategy": method.strategy,
        **({} if method.codec is None else {"codec": method.codec}),
        "topology": {"kind": "star", "bandwidth": f"{loops.BANDWIDTH:.0f} bit/s", "latency": f"{loops.LATENCY} s"},
        "compute": {"kind": "shifted_exponential", "shift": f"{loops.SHIFT} s", "mean": f"{loops.MEAN} s"},
        "max_steps": num_gradients // method.gradients_per_step(num_workers),
    }


def loop_seconds(method: Method, run: Any, options: argparse.Namespace) -> float:
    """Return the CPU time of the loop that has the steps and the evaluations of a run [s]."""
    steps, summary = run.evals["step"], run.summary
    evaluated, with_train = set(steps.tolist()), set(steps[np.isfinite(run.evals["train_loss"])].tolist())
    sizes = options.samples, NUM_TEST_SAMPLES, options.batch_size, summary["world_size"]
    problem = loops.Problem([options.features, *options.hidden], *sizes)
    return cpu_seconds(lambda: loops.run(method.loop, problem, summary["steps"], evaluated, with_train))[0]


def compared(ours: float, theirs: float, **about: Any) -> Row:
    """Return a row of the results."""
    return {**about, "cpu_s": round(ours, 3), "loop_s": round(theirs, 3), "ratio": round(ours / theirs, 2)}


def study(options: argparse.Namespace, folder: Path) -> Iterator[Row]:
    """Time a sweep; the loop of each method runs once, and counts for all rates and seeds."""
    settings = [{"name": name, "strategy": METHODS[name].strategy} for name in STUDIED]
    rates = {"optimizer.learning_rate": [0.2 / 2**power for power in range(options.rates)]}
    for num in options.workers:
        scenario, out = scenario_of(METHODS[STUDIED[0]], num, options), folder / f"study of {num}"
        sweep = partial(psgdsim.sweep, scenario, settings, jobs=1, quiet=True)
        runs = sweep(out=folder / f"compiled for {num}").runs
        seconds, result = cpu_seconds(partial(sweep, rates, seeds=options.seeds, out=out))
        each = sum(loop_seconds(METHODS[name], run, options) for name, run in zip(STUDIED, runs, strict=True))
        megabytes = round(sum(file.stat().st_size for file in out.rglob("*") if file.is_file()) / 1e6, 1)
        yield compared(seconds, each * options.rates * options.seeds, workers=num, runs=len(result.runs), MB=megabytes)


def single_runs(methods: dict[str, Method], options: argparse.Namespace, folder: Path) -> Iterator[Row]:
    """Time one run of each method."""
    for num, name in itertools.product(options.workers, methods):
        if name in (options.only or methods):
            run = partial(psgdsim.run, scenario_of(methods[name], num, options), quiet=True)
            run(out=folder / f"{name} on {num}, compiling")
            seconds, result = cpu_seconds(partial(run, out=folder / f"{name} on {num}"))
            theirs = loop_seconds(methods[name], result, options)
            yield compared(seconds, theirs, method=name, workers=num, ways=result.summary["ways"])


def module(options: argparse.Namespace, folder: Path) -> Iterator[Row]:
    """Time an all-reduce of a PyTorch module."""
    import torch
    from torch import nn

    def make() -> nn.Module:
        widths = [options.features, *options.hidden]
        layers = (layer for pair in itertools.pairwise(widths) for layer in (nn.Linear(*pair), nn.Tanh()))
        return nn.Sequential(*layers, nn.Linear(widths[-1], loops.NUM_CLASSES))

    def loop(num_workers: int, num_steps: int) -> None:
        net = make()
        optimizer = torch.optim.SGD(net.parameters(), loops.RATE)
        for batches in torch.randint(len(labels), (num_steps, num_workers, options.batch_size)):
            optimizer.zero_grad()
            for ids in batches:
                (nn.functional.cross_entropy(net(inputs[ids]), labels[ids]) / num_workers).backward()
            optimizer.step()

    torch.set_num_threads(1)
    inputs, labels = (
        torch.randn(options.samples, options.features),
        torch.randint(loops.NUM_CLASSES, (options.samples,)),
    )
    train, test = (torch.utils.data.TensorDataset(inputs[:num], labels[:num]) for num in (None, NUM_TEST_SAMPLES))
    for num in options.workers:
        scenario = scenario_of(METHODS["all_reduce"], num, options) | {"evaluate": {"every": None}}
        del scenario["model"], scenario["data"]
        parts = {"model": psgdsim.models.from_torch(make), "data": psgdsim.data.from_torch(train, test)}
        run = partial(psgdsim.run, scenario, **parts, quiet=True)
        run(out=folder / f"module on {num}, compiling")
        loop(num, 1)
        seconds, _ = cpu_seconds(partial(run, out=folder / f"module on {num}"))
        yield compared(seconds, cpu_seconds(partial(loop, num, scenario["max_steps"]))[0], workers=num)


def fixed(options: argparse.Namespace, folder: Path) -> Iterator[Row]:
    """Time what does not grow with a run."""
    scenario = scenario_of(METHODS["all_reduce"], 8, options) | {"max_steps": 1}
    (folder / "one.yaml").write_text(json.dumps(scenario), encoding="utf-8")

    def python(*arguments: str) -> float:
        command = partial(subprocess.run, [sys.executable, *arguments], cwd=folder, check=True, capture_output=True)
        return min(cpu_seconds(command)[0] for _ in range(options.turns))

    yield compared(python("-m", "psgdsim", "run", "one.yaml"), python("-c", "import jax"), of="a command")
    sweep = partial(psgdsim.sweep, scenario | {"max_steps": 5}, jobs=1, quiet=True)
    num = options.rates * options.seeds
    _, few, many = (
        cpu_seconds(partial(sweep, seeds=seeds, out=folder / f"sweep {turn}"))[0]
        for turn, seeds in enumerate((1, 1, 1 + num))
    )
    yield {"of": "a further run", "cpu_s": round((many - few) / num, 3)}


PARTS = {
    "study": study,
    "methods": partial(single_runs, METHODS),
    "own": partial(single_runs, OWN),
    "module": module,
    "fixed": fixed,
}


def main() -> None:
    """Measure and print JSON."""

    def numbers(text: str) -> list[int]:
        return [int(number) for number in text.split(",") if number]

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; by default all")
    parser.add_argument("--workers", type=numbers, default=[8, 100])
    parser.add_argument("--hidden", type=numbers, default=[32], help="the widths; empty for a softmax regression")
    parser.add_argument("--only", type=lambda text: text.split(","), help="some of the methods")
    sizes = {"gradients": 4000, "samples": 1800, "features": 64, "batch-size": 16, "rates": 8, "seeds": 5, "turns": 3}
    for name, default in sizes.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    results: dict[str, list[Row]] = {}
    with tempfile.TemporaryDirectory() as folder:
        for part in options.parts or PARTS:
            for row in PARTS[part](options, Path(folder)):
                print(part, json.dumps(row), file=sys.stderr)
                results.setdefault(part, []).append(row)
    print_results(results)


if __name__ == "__main__":
    main()
