"""Rank 0 serves the others. In each of four rounds, a worker sends 4000 bytes and gets as many back."""

import sys

import torch
import torch.distributed as dist

import psgdsim

dist.init_process_group("gloo")
workers = range(1, dist.get_world_size())
net = torch.nn.Linear(100, 10, bias=False)
weight = net.weight
dist.broadcast(weight.data, 0)
optimizer = torch.optim.SGD([weight], lr=0.1)


def differentiate():
    loss = net(torch.randn(4096, 100)).square().mean()
    print("loss", loss.item())
    loss.backward()


def gathered():
    parts = [torch.empty(10, 100) for _ in workers]
    for worker, part in zip(workers, parts, strict=True):
        dist.recv(part, worker)
    return sum(parts) / len(parts)


def serve():
    if sys.argv[1] == "gradients":
        weight.grad = gathered()
        optimizer.step()
    else:
        weight.data = gathered()
    for worker in workers:
        dist.send(weight.data, worker)


def send_gradients():
    """Use the optimizer only to clear the gradients."""
    optimizer.zero_grad()
    differentiate()
    dist.send(weight.grad, 0)


def send_weights():
    """Make a step of SAM, with a new optimizer."""
    optimizers.append(torch.optim.SGD([weight], lr=0.1))
    optimizers[-1].zero_grad()
    differentiate()
    perturbation = 0.01 * weight.grad
    weight.data += perturbation
    differentiate()
    weight.data -= perturbation
    optimizers[-1].step()
    dist.send(weight.data, 0)


optimizers = []
for number in range(1, 5):
    if dist.get_rank() == 0:
        serve()
        psgdsim.log(number=number)
    else:
        globals()[f"send_{sys.argv[1]}"]()
        dist.recv(weight.data, 0)
