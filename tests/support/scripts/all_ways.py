"""A script for torchrun that trains in each of the usual parallel ways in turn, so that one execution covers all."""

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.distributed.fsdp import fully_shard
from torch.distributed.pipelining import PipelineStage, Schedule1F1B
from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module
from torch.utils.checkpoint import checkpoint

WIDTH = 300

dist.init_process_group("gloo")
rank, world_size = dist.get_rank(), dist.get_world_size()
mesh = dist.init_device_mesh("cpu", (world_size,))


def new_net():
    return nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Tanh(), nn.Linear(WIDTH, WIDTH))


def train(net, backward=None):
    optimizer = torch.optim.AdamW(net.parameters())
    for _ in range(3):
        inputs = torch.randn(8, WIDTH)
        if backward is None:
            net(inputs).square().mean().backward()
        else:
            backward(inputs)
        optimizer.step()
        optimizer.zero_grad()


def data_parallel(hook):
    net = nn.parallel.DistributedDataParallel(new_net(), bucket_cap_mb=0.1)
    if hook is not None:
        net.register_comm_hook(None, hook)
    train(net)


def sharded():
    with torch.device("meta"):
        net = new_net()
    for module in (net[0], net[2], net):
        fully_shard(module, mesh=mesh)
    net.to_empty(device="cpu")
    for parameter in net.parameters():
        nn.init.constant_(parameter, 0.01)
    train(net)


def tensor_parallel():
    train(parallelize_module(new_net(), mesh, {"0": ColwiseParallel(), "2": RowwiseParallel()}))


def pipeline():
    net = new_net()
    schedule = Schedule1F1B(PipelineStage(net, rank, world_size, torch.device("cpu")), 4, nn.functional.mse_loss)
    train(net, lambda inputs: schedule.step(target=inputs) if rank else schedule.step(inputs))


def gossip():
    net = new_net()
    net[2].weight = net[0].weight

    def backward(inputs):
        for own in (parameter.data for parameter in net.parameters()):
            other = torch.empty_like(own)
            for work in (dist.isend(own, (rank + 1) % world_size), dist.irecv(other, (rank - 1) % world_size)):
                work.wait()
            own.lerp_(other, 0.5)
        checkpoint(net, inputs, use_reentrant=False).square().mean().backward()

    train(net, backward)


data_parallel(None)
data_parallel(fp16_compress_hook)
sharded()
tensor_parallel()
pipeline()
gossip()
dist.destroy_process_group()
