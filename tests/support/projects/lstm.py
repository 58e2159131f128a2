"""An LSTM language model that takes time first, and returns its hidden state too."""

import torch
from torch import nn
from torch.nn import functional

import psgdsim
from projects import generator


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder, self.decoder = nn.Embedding(15, 8), nn.Linear(8, 15)
        self.rnn = nn.LSTM(8, 8, num_layers=2, dropout=0.2)

    def forward(self, tokens, hidden=None):
        outputs, hidden = self.rnn(self.encoder(tokens), hidden)
        return functional.log_softmax(self.decoder(outputs).view(-1, 15), dim=1), hidden


def time_first(rows):
    rows = torch.stack(rows, dim=1)
    return rows[:-1], rows[1:].reshape(-1)


make_net, criterion, CLIP = Net, nn.NLLLoss(), 0.25
train, LOADER = torch.randint(15, (20, 7), generator=generator()), {"collate_fn": time_first}
OPTIMIZER = {"kind": "sgd", "learning_rate": 2.0, "clip_norm": CLIP}


def make_optimizer(net):
    return torch.optim.SGD(net.parameters(), lr=2.0)


def backward(net, batch):
    outputs, _ = net(batch[0])
    criterion(outputs, batch[1]).backward()


# psgdsim
model = psgdsim.models.from_torch(Net, loss=lambda net, batch: criterion(net(batch[0])[0], batch[1]))
data = psgdsim.data.from_torch(train, train, collate_fn=time_first)
