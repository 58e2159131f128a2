"""PyTorch modules as models; a plugin for scenarios."""

from __future__ import annotations

from collections import OrderedDict

import torch
from torch import nn

from psgdsim.models import from_torch, register_model


def cnn(outputs, dropout):
    layers = nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Dropout(dropout)
    return nn.Sequential(*layers, nn.Linear(144, outputs))


@register_model("torch_cnn")
def torch_cnn(dropout: float = 0.25):
    """Classify digits with batch normalisation and dropout."""
    return from_torch(lambda outputs: cnn(outputs, dropout))


def dense(outputs):
    layers = {"flat": nn.Flatten(), "first": nn.Linear(64, 8, bias=False), "norm": nn.BatchNorm1d(8), "act": nn.Tanh()}
    return nn.Sequential(OrderedDict(layers, head=nn.Linear(8, outputs)))


@register_model("torch_dense")
def torch_dense():
    """Classify digits with a normalised dense layer, which cannot take a batch of one."""
    return from_torch(dense)


def deep(outputs):
    """Return layers whose names do not sort in the order of registration."""
    hidden = [layer for _ in range(5) for layer in (nn.Linear(32, 32), nn.Tanh())]
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 32), *hidden, nn.Dropout(0.1), nn.Linear(32, outputs))


@register_model("torch_deep")
def torch_deep():
    """Classify digits with seven dense layers and dropout."""
    return from_torch(deep)


class Odd(nn.Module):
    """Tied, frozen, unused, lazy and recurrent layers, attention, a constant buffer and one that is replaced."""

    def __init__(self, shape, outputs):
        super().__init__()
        self.first, self.second, self.unused = nn.Linear(shape[-1], 8), nn.Linear(8, 8), nn.Linear(1, 1)
        self.second.weight = self.first.weight
        self.second.bias.requires_grad = False
        self.recurrent = nn.GRU(8, 4, batch_first=True)
        self.attention = nn.TransformerEncoderLayer(4, 2, 8, dropout=0.0, batch_first=True)
        self.head = nn.LazyLinear(outputs)
        self.register_buffer("scale", torch.tensor(2.0))
        self.register_buffer("calls", torch.tensor(0))

    def forward(self, images):
        if self.training:
            self.calls = self.calls + 1
        rows = self.second(self.first(images[:, 0].mul_(self.scale)).tanh())
        return self.head(self.attention(self.recurrent(rows)[0]).flatten(1))


@register_model("torch_odd")
def torch_odd():
    """Classify digits with a module that has a little of everything."""
    return from_torch(Odd)
