"""A classifier of strings of any length, which a `collate_fn` packs."""

import torch
from torch import nn

import psgdsim

WORDS = ["good", "bad", "film", "very", "not"]


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding, self.rnn, self.fc = nn.Embedding(5, 6), nn.GRU(6, 6, batch_first=True), nn.Linear(6, 2)

    def forward(self, tokens, lengths):
        packed = nn.utils.rnn.pack_padded_sequence(self.embedding(tokens), lengths.cpu(), True, enforce_sorted=False)
        return self.fc(self.rnn(packed)[1][0])


def pad(samples):
    rows = [torch.tensor([WORDS.index(word) for word in text.split()]) for text, _ in samples]
    labels = torch.tensor([label == "pos" for _, label in samples]).long()
    return nn.utils.rnn.pad_sequence(rows, batch_first=True), torch.tensor([len(row) for row in rows]), labels


train = [(f"{'very ' * (i % 7)}{WORDS[i % 2]} film", "neg" if i % 2 else "pos") for i in range(20)]
make_net, LOADER, criterion = Net, {"collate_fn": pad}, nn.CrossEntropyLoss()
OPTIMIZER = {"kind": "adamw", "weight_decay": 0.01}


def make_optimizer(net):
    return torch.optim.AdamW(net.parameters())


def backward(net, batch):
    tokens, lengths, labels = batch
    criterion(net(tokens, lengths), labels).backward()


# psgdsim
model = psgdsim.models.from_torch(Net, loss=lambda net, batch: criterion(net(*batch[:2]), batch[2]))
data = psgdsim.data.from_torch(train, train, collate_fn=pad)
