"""A small script for torchrun, in the usual ways of training in parallel. It prints a hash of its final weights."""

import argparse
import hashlib
import os

import torch
import torch.distributed as dist
from torch import nn

import psgdsim

parser = argparse.ArgumentParser()
parser.add_argument("kind", choices=["ddp", "fp16", "power_sgd", "fsdp", "tensor", "pipeline", "local"])
parser.add_argument("--steps", type=int, default=6)
parser.add_argument("--width", type=int, default=64)
parser.add_argument("--layers", type=int, default=4)
parser.add_argument("--rows", type=int, default=32)
parser.add_argument("--bucket-mb", type=float, default=0.01)
args = parser.parse_args()

dist.init_process_group("gloo")
rank, world_size = int(os.environ["RANK"]), dist.get_world_size()
torch.manual_seed(0)
net = nn.Sequential(*(nn.Sequential(nn.Linear(args.width, args.width), nn.Tanh()) for _ in range(args.layers)))

if args.kind in ("ddp", "fp16", "power_sgd"):
    from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook

    # With gloo, the collectives of PowerSGD's buckets can overtake each other, so it gets one bucket.
    net = nn.parallel.DistributedDataParallel(net, bucket_cap_mb=1000 if args.kind == "power_sgd" else args.bucket_mb)
    if args.kind == "fp16":
        net.register_comm_hook(None, default_hooks.fp16_compress_hook)
    if args.kind == "power_sgd":
        state = powerSGD_hook.PowerSGDState(None, matrix_approximation_rank=2, start_powerSGD_iter=2)
        net.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
elif args.kind == "fsdp":
    from torch.distributed.fsdp import fully_shard

    mesh = dist.init_device_mesh("cpu", (world_size,))
    for module in [*net, net]:
        fully_shard(module, mesh=mesh)
elif args.kind == "tensor":
    from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module

    plan = {f"{i}.0": RowwiseParallel() if i % 2 else ColwiseParallel() for i in range(args.layers)}
    parallelize_module(net, dist.init_device_mesh("cpu", (world_size,)), plan)
elif args.kind == "pipeline":
    from torch.distributed.pipelining import PipelineStage, Schedule1F1B

    net = net[rank * args.layers // world_size : (rank + 1) * args.layers // world_size]
    schedule = Schedule1F1B(PipelineStage(net, rank, world_size, torch.device("cpu")), 4, nn.functional.mse_loss)

optimizer = torch.optim.SGD(net.parameters(), lr=0.5, momentum=0.9)
torch.manual_seed(1 if args.kind in ("tensor", "pipeline") else 1 + rank)
for step in range(1, args.steps + 1):
    inputs = torch.randn(args.rows, args.width)
    targets = inputs.flip(1).tanh()
    optimizer.zero_grad()
    if args.kind == "pipeline":
        losses = []
        if rank == world_size - 1:
            schedule.step(target=targets, losses=losses)
        else:
            schedule.step(*[inputs] * (rank == 0))
        loss = sum(losses) / 4 if losses else None
    else:
        loss = nn.functional.mse_loss(net(inputs), targets)
        loss.backward()
    optimizer.step()
    if args.kind == "local" and step % 2 == 0:
        for parameter in net.parameters():
            dist.all_reduce(parameter.data)
            parameter.data /= world_size
    if loss is not None:
        print(f"rank {rank} step {step} loss {loss.item()!r}")
    if step % 2 == 0:
        psgdsim.log(test_accuracy=step / args.steps, test_loss=loss)

weights = [getattr(parameter, "_local_tensor", parameter).detach().flatten() for parameter in net.parameters()]
print(f"rank {rank} weights {hashlib.sha256(torch.cat(weights).numpy().tobytes()).hexdigest()}")
dist.barrier()
dist.destroy_process_group()
