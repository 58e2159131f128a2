"""A method with every kind of state and chance, as `train=`, at the top level so that real mode can import it."""

from __future__ import annotations

import os

import numpy as np
import torch
from torch import nn

import psgdsim

INPUTS = torch.randn(96, 4, generator=torch.Generator().manual_seed(0))
PAIRS = torch.utils.data.TensorDataset(INPUTS, (INPUTS[:, 0] > 0).long())


def make():
    return nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Dropout(0.2), nn.Linear(8, 2))


def entropy(net, batch):
    return nn.functional.cross_entropy(net(batch[0]), batch[1])


def train(net, batches, worker):
    optimizer = torch.optim.Adam(net.parameters(), lr=worker.learning_rate)
    if worker.state:
        optimizer.load_state_dict(worker.state["optimizer"])
    for batch in batches:
        optimizer.zero_grad()
        pull = sum((a - b).square().sum() for a, b in zip(net.parameters(), worker.start.parameters(), strict=True))
        loss = entropy(net, batch) + np.random.rand() * pull
        loss.backward()
        optimizer.step()
    worker.state["optimizer"] = optimizer.state_dict()
    worker.state.setdefault("rounds", []).append(worker.round)
    gpu = os.environ.get("CUDA_VISIBLE_DEVICES", "")
    return {"loss": loss, "gpu": int(gpu) if gpu.isdecimal() else -1}


def score(net, batches):
    outputs, targets = map(torch.cat, zip(*((net(x), y) for x, y in batches), strict=True))
    return {
        "loss": nn.functional.cross_entropy(outputs, targets),
        "accuracy": (outputs.argmax(1) == targets).float().mean(),
    }


def adam_with_decay(net):
    optimizer = torch.optim.Adam(net.parameters(), lr=0.05, amsgrad=True)
    return optimizer, torch.optim.lr_scheduler.StepLR(optimizer, 2, 0.5)


model = psgdsim.models.from_torch(make, train=train, evaluate=score)
with_optimizer = psgdsim.models.from_torch(make, loss=entropy, optimizer=adam_with_decay)
data = psgdsim.data.from_torch(PAIRS, PAIRS, drop_last=True)
