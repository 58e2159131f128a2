"""A multi-label classifier with a frozen layer, two learning rates, and Adam with L2 decay."""

import torch
from torch import nn
from torch.utils.data import TensorDataset

import psgdsim
from projects import generator


def make_net():
    layers = nn.Linear(6, 8).requires_grad_(False), nn.Tanh(), nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 4)
    return nn.Sequential(*layers)


features = torch.randn(20, 6, generator=generator())
train, LOADER = TensorDataset(features, (features[:, :4] > 0).float()), {}
criterion = nn.BCEWithLogitsLoss(pos_weight=torch.tensor([1.0, 2.0, 3.0, 4.0]))
OPTIMIZER = {"kind": "adam", "weight_decay": 0.01, "groups": [{"params": "4.*", "learning_rate": 0.01}]}


def make_optimizer(net):
    groups = [{"params": net[2].parameters()}, {"params": net[4].parameters(), "lr": 0.01}]
    return torch.optim.Adam(groups, lr=1e-3, weight_decay=0.01)


def backward(net, batch):
    criterion(net(batch[0]), batch[1]).backward()


# psgdsim
model = psgdsim.models.from_torch(make_net, loss=lambda net, batch: criterion(net(batch[0]), batch[1]))
data = psgdsim.data.from_torch(train, train)
