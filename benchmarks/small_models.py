"""How much loss do DiLoCo and PowerSGD cost a small transformer, at equal tokens? See docs/evidence/methods.md.

    python benchmarks/small_models.py kjv.txt [--widths 32 64] [--steps 720] [--seeds 2] [--out DIR]

The optimizer follows Charles et al., arXiv 2503.09799. The first seed tunes each method: its learning rate by factors
of 2, then DiLoCo's outer rate by factors of 1.5. Further widths keep that outer rate. DiLoCo has 8 workers.
All-reduce and PowerSGD depend only on the mean gradient, so one worker computes the batch of all 8, which is faster.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from timing import print_results

import psgdsim

DENSE = "all-reduce"
DILOCO = {"DiLoCo 0.9": (0.9, 0.6), "DiLoCo 0.5": (0.5, 1.2)}  # outer momentum, and the first outer rate to try
POWER_SGD = {"PowerSGD 1/4": 4, "PowerSGD 1/16": 16}  # width over rank
SCENARIO = {
    "name": "small",
    "world_size": 1,
    "batch_size": 1,
    "max_steps": 1,
    "model": {"kind": "transformer", "depth": 1, "heads": 2},
    "optimizer": {"kind": "adamw", "b2": 0.99, "weight_decay": 1e-4, "clip_norm": 1},
    "strategy": {"kind": "all_reduce"},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"},
    "compute": {"kind": "constant", "time": "100 ms"},
    "evaluate": {"every": None, "max_rows": 2048},
    "execution": "exact",
    "trace": "steps",
}


class Trial(NamedTuple):
    """The settings of one run; `outer` is DiLoCo's outer learning rate."""

    width: int
    method: str
    steps: int
    batch: int
    rate: float
    outer: float | None
    seed: int = 0

    def setting(self) -> dict[str, Any]:
        """Return the scenario keys of this run."""
        schedule = {"kind": "cosine", "total_steps": self.steps, "warmup_steps": self.steps // 10, "final_factor": 0.05}
        keys = {"name": "_".join(map(str, self)), "seed": self.seed, "max_steps": self.steps, "model.width": self.width}
        keys |= {"batch_size": 8 * self.batch, "optimizer.learning_rate": self.rate, "optimizer.schedule": schedule}
        if self.method in DILOCO:
            outer = {"outer_momentum": DILOCO[self.method][0], "outer_learning_rate": self.outer}
            keys |= {"world_size": 8, "batch_size": self.batch, "strategy": {"kind": "diloco", "period": 30, **outer}}
        if self.method in POWER_SGD:
            codec = {"kind": "power_sgd", "rank": self.width // POWER_SGD[self.method]}
            keys["codec"] = {"kind": "error_feedback", "codec": codec}
        return keys

    def around(self, key: str, factor: float) -> list[Trial]:
        """Return this trial and its two neighbours in a setting, if the method has that setting."""
        value = getattr(self, key)
        return [self._replace(**{key: round(value * factor**i, 6)}) for i in (-1, 0, 1)] if value else [self]


def measure(options: argparse.Namespace, folder: Path) -> Iterator[dict[str, Any]]:
    """Tune each method at each width, and yield a row for each."""
    scenario = SCENARIO | {"data": {"kind": "text", "path": str(options.text.resolve()), "context": 16}}
    groups = [{"params": ["tokens"], "learning_rate": options.embedding_rate}] if options.embedding_rate else []
    fixed = {"optimizer.groups": groups}  # in the scenario, their rates would follow the one that is tuned
    loss: dict[Trial, float] = {}

    def train(groups: Iterable[list[Trial]]) -> None:
        if new := {run.setting()["name"]: run for group in groups for run in group if run not in loss}:
            settings = {"sweep": {"settings": [run.setting() | fixed for run in new.values()]}}
            table = psgdsim.sweep(scenario | settings, jobs=1, out=folder).table
            found = dict(zip(table["name"], np.nan_to_num(table["test_loss"], nan=np.inf).tolist(), strict=True))
            loss.update({run: found[name] for name, run in new.items()})

    start = Trial(options.widths[0], DENSE, options.steps, options.batch, 0.01, None)
    best = [start, *(start._replace(method=name, outer=DILOCO.get(name, (0, None))[1]) for name in options.methods)]
    moves = [("rate", 2)] * options.moves + [("outer", 1.5)] * options.moves
    for width in options.widths:
        best = [run._replace(width=width, rate=run.rate * run.width / width) for run in best]
        for key, factor in moves if width == start.width else moves[: options.moves]:
            train(run.around(key, factor) for run in best)
            best = [min(run.around(key, factor), key=loss.get) for run in best]
        seeded = [[run._replace(seed=seed) for seed in range(options.seeds)] for run in best]
        # Shorter runs, each with a whole schedule, tell how many steps all-reduce needs for a method's loss.
        shorter = [best[0]._replace(steps=options.steps // n) for n in (1, 2, 4)]
        train([*seeded, shorter])
        for run, seeds in zip(best, seeded, strict=True):
            own, dense = (np.array([loss[each] for each in group]) for group in (seeds, seeded[0]))
            halvings = np.interp(own[0], [loss[each] for each in shorter], [0, 1, 2], right=np.nan)
            yield run._asdict() | {
                "test_loss": own.tolist(),
                "gap_percent": (100 * (own / dense - 1)).tolist(),
                "steps_over_dense": None if np.isnan(halvings) else 2**halvings,
                "tried": [
                    [each.rate, each.outer, loss[each]] for each in loss if each[:3] == run[:3] and not each.seed
                ],
            }


def main() -> None:
    """Print each method's best settings, its final test loss per seed, and its gap to all-reduce."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("text", type=Path)
    parser.add_argument("--widths", type=int, nargs="+", default=[32, 64])
    parser.add_argument("--methods", nargs="+", choices=[*DILOCO, *POWER_SGD], default=[*DILOCO, *POWER_SGD])
    parser.add_argument("--steps", type=int, default=720)
    parser.add_argument("--batch", type=int, default=4, help="sequences of 16 bytes per worker")
    parser.add_argument("--embedding-rate", type=float, help="a learning rate of its own for the embedding")
    parser.add_argument("--seeds", type=int, default=2)
    parser.add_argument("--moves", type=int, default=2, help="how often each rate may move to a better neighbour")
    parser.add_argument("--out", type=Path, help="keeps the runs, so that the same command resumes")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        print_results(list(measure(options, options.out or Path(folder))))


if __name__ == "__main__":
    main()
