"""A small CNN with dropout that returns log-probabilities, trained by Adadelta."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import TensorDataset

import psgdsim
from projects import generator


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv1, self.conv2 = nn.Conv2d(1, 4, 3), nn.Conv2d(4, 6, 3)
        self.dropout1, self.dropout2 = nn.Dropout(0.25), nn.Dropout(0.5)
        self.fc1, self.fc2 = nn.Linear(96, 16), nn.Linear(16, 10)

    def forward(self, x):
        x = self.dropout1(functional.max_pool2d(self.conv2(self.conv1(x).relu()).relu(), 2))
        return functional.log_softmax(self.fc2(self.dropout2(self.fc1(x.view(-1, 96)).relu())), dim=1)


make_net, LOADER = Net, {}
train = TensorDataset(torch.randn(20, 1, 12, 12, generator=generator()), torch.arange(20) % 10)
OPTIMIZER = {"kind": "adadelta"}


def make_optimizer(net):
    return torch.optim.Adadelta(net.parameters(), lr=1.0)


def backward(net, batch):
    functional.nll_loss(net(batch[0]), batch[1]).backward()


# psgdsim
model = psgdsim.models.from_torch(Net, loss=lambda net, batch: functional.nll_loss(net(batch[0]), batch[1]))
data = psgdsim.data.from_torch(train, train)
