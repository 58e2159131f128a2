"""A GAN as it is written for GPUs: it starts its own processes, accumulates, compiles, and has a stream of its own."""

import os

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel

import psgdsim

assert torch.cuda.is_available(), "this needs a GPU"


def train(rank, world_size):
    os.environ["MASTER_PORT"] = "1"
    dist.init_process_group("nccl", rank=rank, world_size=world_size)
    torch.cuda.set_device(rank)
    device = torch.device("cuda", rank)
    generator = DistributedDataParallel(torch.compile(nn.Linear(8, 16).cuda()), device_ids=[rank])
    critic = DistributedDataParallel(nn.Linear(16, 1).to(rank), device_ids=[rank])
    optimizers = [torch.optim.Adam(net.parameters(), fused=True) for net in (critic, generator)]
    scaler = torch.amp.GradScaler("cpu")
    stream = torch.cuda.Stream()
    data = torch.utils.data.DataLoader(torch.randn(4000, 16), batch_size=4, pin_memory=True)
    try:
        for step, real in enumerate(data, 1):
            fake = generator(torch.randn(4, 8, device="cuda"))
            parts = [critic(fake.detach()).mean(), -critic(real.to(device, non_blocking=True)).mean()]
            sum(parts).backward()
            optimizers[0].step()
            loss = -critic(fake).mean()
            scaler.scale(loss).backward()
            scaler.step(optimizers[1])
            scaler.update()
            with torch.cuda.stream(stream):
                dist.all_reduce(torch.ones(1000, device=rank))
            torch.cuda.current_stream().wait_stream(stream)
            print(f"losses {sum(parts).item()!r} {loss.item()!r}")
            psgdsim.log(score=step + rank)
    finally:
        print("cleaned up")


if __name__ == "__main__":
    torch.multiprocessing.spawn(train, args=(torch.cuda.device_count(),), nprocs=torch.cuda.device_count())
