"""The cost of watching a script: its CPU time per step under psgdsim, over that under plain torchrun.

    python benchmarks/script_cost.py [MODEL ...] [--steps N] [--turns N]

Two ranks train with DDP. The script is this file; it reads its own CPU time after two steps, and at its end.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

MODELS = ("transformer", "convolutions", "perceptron")
WARM_UP = 2


def build(name):
    """Return a model and one batch: 13 million, 1.5 million and 19,000 parameters."""
    import torch
    from torch import nn

    if name == "transformer":
        layer = nn.TransformerEncoderLayer(384, 6, 1536, dropout=0.0, batch_first=True, norm_first=True)
        layers = nn.TransformerEncoder(layer, 6, enable_nested_tensor=False)
        return nn.Sequential(nn.Embedding(3000, 384), layers, nn.Linear(384, 3000)), torch.randint(3000, (4, 256))
    if name == "convolutions":
        widths = [3, 64, 64, 128, 128, 256, 256, 128]
        blocks = [
            nn.Sequential(nn.Conv2d(before, after, 3, 1 + (after == 2 * before), 1), nn.BatchNorm2d(after), nn.ReLU())
            for before, after in zip(widths, widths[1:], strict=False)  # noqa: RUF007
        ]
        return nn.Sequential(*blocks), torch.randn(32, 3, 32, 32)
    return nn.Sequential(nn.Linear(64, 256), nn.ReLU(), nn.Linear(256, 10)), torch.randn(32, 64)


def train(name, steps):
    import torch
    import torch.distributed as dist

    dist.init_process_group("gloo")
    net, inputs = build(name)
    net = torch.nn.parallel.DistributedDataParallel(net)
    optimizer = torch.optim.AdamW(net.parameters())
    for step in range(WARM_UP + steps):
        if step == WARM_UP:
            began = time.process_time()
        optimizer.zero_grad()
        net(inputs).square().mean().backward()
        optimizer.step()
    print(f"per step {(time.process_time() - began) / steps}\n", end="")
    dist.destroy_process_group()


def seconds_in(text):
    return float(re.search(r"per step (\S+)", text)[1])


def plain(args):
    torchrun = ["-m", "torch.distributed.run", "--nproc-per-node=2", "--standalone", "--local-addr=127.0.0.1"]
    variables = {**os.environ, "GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1"}
    ended = subprocess.run(
        [sys.executable, *torchrun, __file__, *args], env=variables, stdout=subprocess.PIPE, check=True
    )
    return seconds_in(ended.stdout.decode())


def watched(args):
    import psgdsim

    topology = {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"}
    scenario = {"name": "cost", "world_size": 2, "script": {"path": __file__, "args": args}, "topology": topology}
    with tempfile.TemporaryDirectory() as folder:
        psgdsim.run(scenario, out=folder, quiet=True)
        return seconds_in(Path(folder, "output", "rank_0.txt").read_text(encoding="utf-8"))


def compare(name, steps, turns):
    args = [name, "--steps", str(steps * (100 if name == "perceptron" else 1))]
    pairs = [(watched(args), plain(args)) for _ in range(turns)]
    ratio = statistics.median(ours / theirs for ours, theirs in pairs)
    return {"model": name, "torchrun_s": statistics.median(theirs for _, theirs in pairs), "ratio": ratio}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("models", nargs="*", default=MODELS, help=", ".join(MODELS))
    parser.add_argument("--steps", type=int, default=6)
    parser.add_argument("--turns", type=int, default=3)
    args = parser.parse_args()
    if "RANK" in os.environ:
        train(args.models[0], args.steps)
        return
    from timing import print_results

    print_results([compare(name, args.steps, args.turns) for name in args.models])


if __name__ == "__main__":
    main()
