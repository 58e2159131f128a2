"""Streams of batches, a model for them, and the plain PyTorch loops that runs on them must equal."""

from __future__ import annotations

import copy
import itertools
import os
import random
from pathlib import Path

import numpy as np
import torch
from torch.utils.data import DataLoader, IterableDataset, TensorDataset, WeightedRandomSampler

import psgdsim

BATCH = 4
SIZES = (10, 17, 8)


def table(num, seed):
    inputs = torch.randn(num, 3, generator=torch.Generator().manual_seed(seed))
    return TensorDataset(inputs, (inputs.sum(1) > 0).long())


SHARDS = [table(num, rank) for rank, num in enumerate(SIZES)]
TEST = table(11, 9)


def net():
    made = torch.nn.Linear(3, 2)
    made.load_state_dict({"weight": torch.arange(6.0).reshape(2, 3) / 10, "bias": torch.zeros(2)})
    return made


def loss(module, batch):
    inputs, targets = batch
    return torch.nn.functional.cross_entropy(module(inputs.mul_(2)), targets)  # it changes its batch


def loader(rank):
    return DataLoader(SHARDS[rank], BATCH, shuffle=True, generator=torch.Generator().manual_seed(rank))


def endless(rank):
    """Fills the same tensor for each batch."""
    generator, inputs = torch.Generator().manual_seed(rank), torch.empty(BATCH, 3)
    while True:
        yield inputs.normal_(generator=generator), (inputs.sum(1) > 0).long()


def finite(rank):
    return (batch for batch in DataLoader(SHARDS[rank], BATCH))


def drawing(_rank):
    """Draws from all global generators, in a way that depends on its earlier draws."""
    drift = 0.0
    while True:
        drift += random.random() - np.random.rand()
        yield torch.randn(BATCH, 3) + drift, torch.randint(2, (BATCH,))


class Shuffled(IterableDataset):
    """Each pass has another order, from state in the object."""

    def __init__(self, samples):
        self.samples, self.generator = samples, np.random.default_rng(0)

    def __iter__(self):
        return (self.samples[i] for i in self.generator.permutation(len(self.samples)))


class Sized(Shuffled):
    def __len__(self):
        return len(self.samples)


def plain(make):
    """Yield the batches of a training loop over epochs."""
    stream = make()
    while True:
        yield from stream
        stream = make() if isinstance(stream, type(endless(0))) else stream


def stepped(module, batches):
    """Return a copy of a module after SGD on some batches."""
    module = copy.deepcopy(module)
    optimizer = torch.optim.SGD(module.parameters(), 0.1)
    for batch in batches:
        optimizer.zero_grad()
        loss(module, batch).backward()
        optimizer.step()
    return module


def averaged(streams, rounds, weights):
    """Return the module after averaging local SGD; each round maps ranks to their numbers of steps."""
    module = net()
    for steps in rounds:
        states = [stepped(module, itertools.islice(streams[rank], num)).state_dict() for rank, num in steps.items()]
        shares = [weights[rank] / sum(weights[each] for each in steps) for rank in steps]
        pairs = list(zip(shares, states, strict=True))
        module.load_state_dict({name: sum(share * state[name] for share, state in pairs) for name in states[0]})
    return module


model = psgdsim.models.from_torch(net, loss=loss)
drawn = psgdsim.data.from_torch(drawing, TEST)
shuffled = psgdsim.data.from_torch(lambda rank: DataLoader(SHARDS[rank], BATCH, shuffle=True), TEST)


def site_loader(rank):
    """Leaves a file that tells which process has opened which rank's stream."""
    Path(f"opened-{rank}-{os.getpid()}").touch()
    return loader(rank)


def site_test(rank):
    return table(5 + 2 * rank, 20 + rank)


at_sites = psgdsim.data.from_torch(site_loader, lambda rank: DataLoader(site_test(rank), BATCH))


def stored(rank):
    """Return the samples in a file that psgdsim does not know."""
    return TensorDataset(*torch.load(f"{rank}.pt"))


def opened_by_collate(rank):
    """Return a loader whose samples only name rows, and whose `collate_fn` accepts only full batches."""

    def collate(rows):
        return stored(rank)[torch.tensor(rows).view(BATCH)]

    return DataLoader(range(41), BATCH, shuffle=True, drop_last=True, collate_fn=collate)


STORED_STREAMS = {
    "collated": opened_by_collate,
    "loader": lambda rank: DataLoader(stored(rank), BATCH, shuffle=True, drop_last=True),
    "weighted": lambda rank: DataLoader(stored(rank), BATCH, sampler=WeightedRandomSampler([1] * 41, 8)),
    "own sampler": lambda rank: DataLoader(stored(rank), BATCH, sampler=range(20, 41)),
    "generator": lambda rank: (batch for batch in DataLoader(stored(rank), BATCH)),
    "endless": lambda rank: itertools.cycle(DataLoader(stored(rank), BATCH)),
}
