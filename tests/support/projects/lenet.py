"""A LeNet with `BatchNorm1d`, a Dataset of numpy arrays per client, and `drop_last`."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import Subset

import psgdsim
from projects import generator


def make_net():
    features = nn.Conv2d(3, 4, 3), nn.Tanh(), nn.AvgPool2d(2), nn.Flatten()
    return nn.Sequential(*features, nn.Linear(48, 8, bias=False), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3))


whole = [(image.numpy(), i % 3) for i, image in enumerate(torch.randn(22, 3, 8, 10, generator=generator()))]
train, LOADER = [Subset(whole, range(9)), Subset(whole, range(9, 22))], {"drop_last": True}
OPTIMIZER = {"kind": "sgd", "learning_rate": 0.05}


def make_optimizer(net):
    return torch.optim.SGD(net.parameters(), lr=0.05)


def backward(net, batch):
    functional.cross_entropy(net(batch[0]), batch[1]).backward()


# psgdsim
model = psgdsim.models.from_torch(make_net)
data = psgdsim.data.from_torch(train, whole, drop_last=True)
