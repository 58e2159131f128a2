"""Train with a for-loop over the workers in eager PyTorch, for `pytorch_loop.py`.

Reads one scenario as JSON per line, runs it, and prints the wall time and the CPU time of its steps [s].
"""

from __future__ import annotations

import copy
import json
import sys
import time
from collections.abc import Iterator
from typing import Any

import torch
from torch_models import model_of, optimizer_of, samples_of, train

NUM_SAMPLES = 6000


class Worker:
    """A copy of a model with its optimizer."""

    def __init__(self, scenario: dict[str, Any], model: torch.nn.Module, samples: tuple[torch.Tensor, ...]) -> None:
        self.model = copy.deepcopy(model)
        self.params = list(self.model.parameters())
        self._optimizer, self._samples, self._rows = optimizer_of(scenario, self.model), samples, scenario["batch_size"]

    def train(self, num_steps: int) -> None:
        """Make local steps."""
        for ids in torch.randint(NUM_SAMPLES, (num_steps, self._rows)):
            train(self.model, self._optimizer, *(each[ids] for each in self._samples))

    @torch.no_grad()
    def load(self, params: list[torch.Tensor]) -> None:
        """Continue from these parameters."""
        for own, new in zip(self.params, params, strict=True):
            own.copy_(new)


def rounds(scenario: dict[str, Any], samples: tuple[torch.Tensor, ...]) -> Iterator[None]:
    """Run local SGD, DiLoCo or FedAvg; yield when all is set up."""
    strategy, model = scenario["strategy"], model_of(scenario)
    shared, num_workers = list(model.parameters()), scenario["world_size"]
    if strategy["kind"] == "fedavg":
        workers = [Worker(scenario, model, samples)] * round(strategy["client_fraction"] * num_workers)
        num_rounds = scenario["max_steps"]
        period = strategy["local_epochs"] * -(-scenario["data"]["subset"] // num_workers // scenario["batch_size"])
    else:
        workers = [Worker(scenario, model, samples) for _ in range(num_workers)]
        num_rounds, period = scenario["max_steps"] // strategy["period"], strategy["period"]
    outer = torch.optim.SGD(shared, 0.7, 0.9, nesterov=True) if strategy["kind"] == "diloco" else None
    yield
    for _ in range(num_rounds):
        means = [torch.zeros_like(each) for each in shared]
        for worker in workers:
            worker.load(shared)
            worker.train(period)
            for mean, own in zip(means, worker.params, strict=True):
                mean.add_(own.detach(), alpha=1 / len(workers))
        if outer is None:
            shared = means
        else:
            for each, mean in zip(shared, means, strict=True):
                each.grad = each.detach() - mean
            outer.step()


def gossip(scenario: dict[str, Any], samples: tuple[torch.Tensor, ...]) -> Iterator[None]:
    """Run D-PSGD on a ring; yield when all is set up."""
    model = model_of(scenario)
    workers = [Worker(scenario, model, samples) for _ in range(scenario["world_size"])]
    yield
    for _ in range(scenario["max_steps"]):
        for worker in workers:
            worker.train(1)
        with torch.no_grad():
            near = [[workers[(i + j) % len(workers)].params for j in (-1, 0, 1)] for i in range(len(workers))]
            means = [[(a + b + c) / 3 for a, b, c in zip(*each, strict=True)] for each in near]
        for worker, mean in zip(workers, means, strict=True):
            worker.load(mean)


def measure(scenario: dict[str, Any]) -> dict[str, float]:
    """Return the times of a scenario's steps."""
    loop = (gossip if scenario["strategy"]["kind"] == "d_psgd" else rounds)(scenario, samples_of(scenario, NUM_SAMPLES))
    next(loop)
    wall, cpu = time.perf_counter(), time.process_time()
    next(loop, None)
    return {"wall": time.perf_counter() - wall, "cpu": time.process_time() - cpu}


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(measure(json.loads(line))), flush=True)
