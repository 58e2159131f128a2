"""A language model of `nn.TransformerEncoder`, with a constant buffer and a linear decay of its rate."""

import torch
from torch import nn
from torch.utils.data import TensorDataset

import psgdsim
from projects import generator


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding, self.decoder = nn.Embedding(15, 8), nn.Linear(8, 15)
        self.encoder = nn.TransformerEncoder(nn.TransformerEncoderLayer(8, 2, 16), 2, enable_nested_tensor=False)
        self.register_buffer("positions", torch.sin(torch.arange(6)[:, None, None] / torch.arange(1, 9)))

    def forward(self, tokens):
        mask = nn.Transformer.generate_square_subsequent_mask(len(tokens))
        return self.decoder(self.encoder(self.embedding(tokens) + self.positions, mask))


rows = torch.randint(15, (20, 7), generator=generator())
make_net, criterion, train, LOADER = Net, nn.CrossEntropyLoss(), TensorDataset(rows[:, :-1], rows[:, 1:]), {}
OPTIMIZER = {"kind": "sgd", "learning_rate": 0.5, "schedule": {"kind": "linear_decay", "total_steps": 5}}


def make_optimizer(net):
    return torch.optim.SGD(net.parameters(), lr=0.5)


def make_scheduler(optimizer):
    return torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.0, total_iters=5)


def backward(net, batch):
    inputs, targets = (each.t() for each in batch)
    criterion(net(inputs).view(-1, 15), targets.reshape(-1)).backward()


# psgdsim
model = psgdsim.models.from_torch(Net, loss=lambda net, batch: criterion(net(batch[0].t()).permute(1, 2, 0), batch[1]))
data = psgdsim.data.from_torch(train, train)
