"""An ordinary script for torchrun: DDP learns to imitate a random teacher, with one of three communication hooks."""

import argparse

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook

import psgdsim

parser = argparse.ArgumentParser()
parser.add_argument("--hook", choices=["none", "fp16", "power_sgd"], default="none")
parser.add_argument("--steps", type=int, default=300)
args = parser.parse_args()

dist.init_process_group("gloo")
torch.manual_seed(0)
teacher = nn.Sequential(nn.Linear(32, 64), nn.Tanh(), nn.Linear(64, 10)).requires_grad_(False)
test_inputs = torch.randn(2000, 32)
net = nn.Sequential(nn.Linear(32, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10))
model = nn.parallel.DistributedDataParallel(net)
if args.hook == "fp16":
    model.register_comm_hook(None, default_hooks.fp16_compress_hook)
if args.hook == "power_sgd":
    state = powerSGD_hook.PowerSGDState(None, matrix_approximation_rank=4, start_powerSGD_iter=2)
    model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
optimizer = torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.9)

torch.manual_seed(1 + dist.get_rank())
for step in range(1, args.steps + 1):
    inputs = torch.randn(256, 32)
    loss = nn.functional.cross_entropy(model(inputs), teacher(inputs).argmax(1))
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    if step % 20 == 0:
        with torch.no_grad():
            is_right = net(test_inputs).argmax(1) == teacher(test_inputs).argmax(1)
        psgdsim.log(test_accuracy=is_right.float().mean())
dist.destroy_process_group()
