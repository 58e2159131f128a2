"""A script that updates its weights by hand. Each of its four steps has 8 samples, and sums 4000 bytes once."""

import sys

import torch
import torch.distributed as dist
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import psgdsim

dist.init_process_group("gloo")
net = torch.nn.Linear(100, 10, bias=False)
weight = net.weight
dist.broadcast(weight.data, 0)
data = torch.randn(20000, 100)


def loss_of(rows, model=net):
    loss = model(data[:rows]).square().mean()
    print("loss", loss.item())
    return loss


def in_place():
    loss = loss_of(8)
    net.zero_grad(set_to_none=False)
    loss.backward()
    torch.nn.MSELoss()(loss, loss)  # a metric is no forward pass
    dist.all_reduce(weight.grad)
    weight.data -= 0.1 * weight.grad


def accumulated_in_numpy():
    for _ in range(2):
        loss_of(4).backward()
    values = weight.detach().numpy()
    values -= 0.1 * weight.grad.numpy()
    weight.grad = None
    dist.all_reduce(torch.from_numpy(values))
    values /= 2


def without_modules():
    [gradient] = torch.autograd.grad(loss_of(8, lambda inputs: inputs @ weight.T), net.parameters())
    dist.all_reduce(gradient)
    with torch.no_grad():
        weight.sub_(gradient, alpha=0.1)


def local_step():
    optimizer.zero_grad()
    loss_of(8).backward()
    optimizer.step()


def averaged_in_place():
    local_step()
    dist.all_reduce(weight.data)
    weight.data /= 2


def averaged_and_replaced():
    local_step()
    vector = parameters_to_vector([weight]).detach()
    dist.all_reduce(vector)
    vector_to_parameters(vector / 2, [weight])


if sys.argv[1].startswith("averaged"):
    optimizer = torch.optim.SGD([weight], lr=0.1)
for step in range(1, 5):
    globals()[sys.argv[1]]()
    psgdsim.log(number=step)
if sys.argv[1] != "without_modules":
    with torch.no_grad():
        dist.all_reduce(net(data))
