"""Measure PyTorch for `run.py`: steps of DDP over gloo on loopback, and all-reduces; prints JSON.

with_ddp.py RANKS SCENARIOS SIZES PORT
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import torch
from torch import distributed
from torch.nn import parallel

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))

from torch_models import model_of, optimizer_of, samples_of, train

NUM_SAMPLES = 4096


def seconds_of_step(scenario: dict[str, Any]) -> float:
    """Return the wall time of a training step, without the first ones."""
    replica, num_steps = parallel.DistributedDataParallel(model_of(scenario)), scenario["max_steps"]
    optimizer, (inputs, targets) = optimizer_of(scenario, replica), samples_of(scenario, NUM_SAMPLES)
    ends = []
    for ids in torch.randint(NUM_SAMPLES, (num_steps, scenario["batch_size"])):
        train(replica, optimizer, inputs[ids], targets[ids])
        ends.append(time.perf_counter())
    first = num_steps // 5
    return (ends[-1] - ends[first]) / (num_steps - 1 - first)


def seconds_of_sum(size: int, num_sums: int) -> float:
    """Return the median wall time of an all-reduce of this many float32 values."""
    times = []
    for _ in range(num_sums):
        vector = torch.ones(size)
        distributed.barrier()
        start = time.perf_counter()
        distributed.all_reduce(vector)
        times.append(time.perf_counter() - start)
    return sorted(times)[num_sums // 2]


def work(rank: int, num_ranks: int, scenarios: dict[str, Any], sizes: list[int], port: int) -> None:
    """Measure as one rank; the first prints."""
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port), GLOO_SOCKET_IFNAME="lo")
    torch.set_num_threads(max(1, (os.cpu_count() or 1) // num_ranks))
    distributed.init_process_group("gloo", rank=rank, world_size=num_ranks)
    result = {name: seconds_of_step(scenario) for name, scenario in scenarios.items()}
    result |= {str(size): seconds_of_sum(size, 15) for size in sizes}
    if rank == 0:
        print(json.dumps(result), flush=True)
    distributed.barrier()
    os._exit(0)  # gloo's threads sometimes abort a process that ends in the usual way


if __name__ == "__main__":
    ranks, models, chosen, free_port = sys.argv[1:]
    arguments = (int(ranks), json.loads(models), json.loads(chosen), int(free_port))
    torch.multiprocessing.spawn(work, arguments, nprocs=int(ranks))
