"""Three rounds of FedAvg with a model of 1 MB. Rank 0 is the server, and client n makes 2 n steps on a copy."""

import copy

import torch
import torch.distributed as dist

import psgdsim

dist.init_process_group("gloo")
clients = range(1, dist.get_world_size())
net = torch.nn.Linear(500, 500, bias=False)
inputs = torch.randn(4096, 500)


def serve():
    for client in clients:
        dist.send(net.weight.data, client)
    uploads = [torch.empty(500, 500) for _ in clients]
    for client, upload in zip(clients, uploads, strict=True):
        dist.recv(upload, client)
    net.weight.data = sum(uploads) / len(uploads)


def train():
    dist.recv(net.weight.data, 0)
    local = copy.deepcopy(net)
    optimizer = torch.optim.SGD(local.parameters(), lr=0.1)
    for _ in range(2 * dist.get_rank()):
        optimizer.zero_grad()
        local(inputs).square().mean().backward()
        optimizer.step()
    dist.send(local.weight.detach().clone(), 0)


for number in range(1, 4):
    if dist.get_rank() == 0:
        serve()
        psgdsim.log(round=number)
    else:
        train()
