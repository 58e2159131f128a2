"""A variational autoencoder: noise in the forward pass, three outputs, and a summed loss."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import TensorDataset

import psgdsim
from projects import generator


class VAE(nn.Module):
    def __init__(self):
        super().__init__()
        self.fc1, self.fc21, self.fc22, self.fc3 = nn.Linear(16, 8), nn.Linear(8, 2), nn.Linear(8, 2), nn.Linear(2, 16)

    def forward(self, x):
        hidden = self.fc1(x.view(-1, 16)).relu()
        mu, logvar = self.fc21(hidden), self.fc22(hidden)
        return self.fc3(mu + torch.randn_like(mu) * torch.exp(0.5 * logvar)).sigmoid(), mu, logvar


def loss_function(x, found, mu, logvar):
    error = functional.binary_cross_entropy(found, x.view(-1, 16), reduction="sum")
    return error - 0.5 * torch.sum(1 + logvar - mu.pow(2) - logvar.exp())


make_net, LOADER = VAE, {}
train = TensorDataset(torch.rand(20, 1, 4, 4, generator=generator()), torch.zeros(20))
OPTIMIZER = {"kind": "adam"}


def make_optimizer(net):
    return torch.optim.Adam(net.parameters(), lr=1e-3)


def backward(net, batch):
    images, _ = batch
    loss_function(images, *net(images)).backward()


# psgdsim
model = psgdsim.models.from_torch(VAE, loss=lambda net, batch: loss_function(batch[0], *net(batch[0])))
data = psgdsim.data.from_torch(train, train)
