"""A CNN on samples that are dicts, as in the quickstart of a federated framework."""

import torch
from torch import nn

import psgdsim
from projects import generator


def make_net():
    return nn.Sequential(nn.Conv2d(3, 4, 5), nn.ReLU(), nn.MaxPool2d(2), nn.Flatten(), nn.Linear(64, 10))


images = torch.randn(20, 3, 12, 12, generator=generator())
train = [{"img": image, "label": i % 10, "file": f"{i}.png"} for i, image in enumerate(images)]
LOADER, criterion = {}, nn.CrossEntropyLoss()
OPTIMIZER = {"kind": "momentum", "learning_rate": 0.1}


def make_optimizer(net):
    return torch.optim.SGD(net.parameters(), lr=0.1, momentum=0.9)


def backward(net, batch):
    criterion(net(batch["img"]), batch["label"]).backward()


# psgdsim
model = psgdsim.models.from_torch(make_net, loss=lambda net, batch: criterion(net(batch["img"]), batch["label"]))
data = psgdsim.data.from_torch(train, train)
