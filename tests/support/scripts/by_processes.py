"""A script that starts a `Process` for each rank, as PyTorch's tutorial does, and one that is no rank."""

import multiprocessing
import os
import sys

import torch
import torch.distributed as dist


def train(rank):
    net = torch.nn.Linear(4, 4).cuda()
    optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
    for _ in range(3):
        inputs = torch.full((2, 4), float(rank), device="cuda")
        for name in ("cuda", inputs.device.type):
            with torch.autocast(name, dtype=torch.float16):
                outputs = net(inputs)
            print("type", outputs.dtype)
        outputs.float().sum().backward()
        dist.all_reduce(net.weight.grad)
        optimizer.step()


def connect(rank, size):
    os.environ |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "1"}
    dist.init_process_group("nccl", rank=rank, world_size=size)


def work(rank, size, function):
    connect(rank, size)
    print("rank", rank)
    function(rank)


def disguised(*args):
    globals()["work"](*args)


if __name__ == "__main__":
    helper = multiprocessing.get_context("fork").Process(target=sys.exit, args=(3,))
    context = torch.multiprocessing.get_context(sys.argv[1])
    target = disguised if "disguised" in sys.argv else work
    processes = [context.Process(target=target, args=(i, 2, train)) for i in range(2)]
    for process in [helper, *processes]:
        process.start()
    for process in [helper, *processes]:
        process.join()
    print("codes", [process.exitcode for process in [helper, *processes]])
