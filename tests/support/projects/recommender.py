"""Matrix factorisation: two inputs, sparse gradients, negatives from numpy, and Adagrad."""

import numpy as np
import torch
from torch import nn
from torch.utils.data import Dataset

import psgdsim


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.users, self.items = nn.Embedding(6, 4, sparse=True), nn.Embedding(9, 4, sparse=True)

    def forward(self, users, items):
        return (self.users(users) * self.items(items)).sum(-1)


class Clicks(Dataset):
    def __len__(self):
        return 20

    def __getitem__(self, index):
        return index % 6, index % 9 if index % 2 else np.random.randint(9), np.float32(index % 2)


make_net, train, LOADER, criterion = Net, Clicks(), {}, nn.BCEWithLogitsLoss()
OPTIMIZER = {"kind": "adagrad", "learning_rate": 0.05}


def make_optimizer(net):
    return torch.optim.Adagrad(net.parameters(), lr=0.05)


def backward(net, batch):
    users, items, clicked = batch
    criterion(net(users, items), clicked).backward()


# psgdsim
model = psgdsim.models.from_torch(Net, loss=lambda net, batch: criterion(net(batch[0], batch[1]), batch[2]))
data = psgdsim.data.from_torch(train, train)
