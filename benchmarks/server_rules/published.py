"""Four published methods that need a server rule, each as `from_torch(aggregate=)`, on a small problem."""

import copy

import torch
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss
from torch.nn.utils import clip_grad_norm_, parameters_to_vector, vector_to_parameters
from torch.utils.data import DataLoader, TensorDataset

import psgdsim


class Net(nn.Module):
    """A perceptron, whose initial weights do not depend on the seed."""

    def __init__(self):
        super().__init__()
        self.features = nn.Sequential(nn.Linear(6, 8), nn.Tanh())
        self.head = nn.Linear(8, 3)
        vector = 0.4 * torch.randn(83, generator=torch.Generator().manual_seed(0))
        vector_to_parameters(vector, self.parameters())

    def forward(self, inputs):
        """Return the logits."""
        return self.head(self.features(inputs))


def samples(num, seed, shift=0.0):
    """Return samples of three classes; the shift makes the clients differ."""
    inputs = torch.randn(num, 6, generator=torch.Generator().manual_seed(seed)) + shift * torch.eye(6)[seed % 3]
    return TensorDataset(inputs, inputs[:, :3].argmax(1))


CLIENTS = [samples(num, rank, 1.5) for rank, num in enumerate((16, 32, 56))]
TESTS = [samples(24, 3 + rank, 1.5) for rank in range(3)]
ROOT = samples(20, 9)  # the trusted samples of FLTrust's server


def flat(update):
    """Return a client's update as one vector."""
    return parameters_to_vector(update.values())


# FedNova: Wang et al., NeurIPS 2020, arXiv 2007.07481. Its clients use the scenario's SGD, with a momentum of 0.9.


def fednova(net, replies, _server):
    """Divide each update by the work that it took, and scale the mean by the mean work."""
    work = [sum((1 - 0.9**step) / (1 - 0.9) for step in range(1, reply.steps + 1)) for reply in replies]
    shares = [reply.samples / sum(other.samples for other in replies) for reply in replies]
    mean_work = sum(share * own for share, own in zip(shares, work, strict=True))
    for share, own, reply in zip(shares, work, replies, strict=True):
        for name, parameter in net.named_parameters():
            parameter.data += share * mean_work / own * reply.update[name]


# FedExP: Jhunjhunwala, Wang and Joshi, ICLR 2023, arXiv 2301.09604, with the settings of the authors' code.


def fedexp_train(net, batches, worker):
    """Train with clipping, weight decay and a decaying rate."""
    optimizer = torch.optim.SGD(net.parameters(), worker.learning_rate * 0.998**worker.round, weight_decay=1e-4)
    for inputs, targets in batches:
        optimizer.zero_grad()
        cross_entropy(net(inputs), targets).backward()
        clip_grad_norm_(net.parameters(), 10)
        optimizer.step()


def fedexp(net, replies, server):
    """Extrapolate the mean update: the more the clients disagree, the further."""
    shares = torch.tensor([reply.samples for reply in replies]) / sum(reply.samples for reply in replies)
    updates = torch.stack([flat(reply.update) for reply in replies])
    mean, epsilon = shares @ updates, 1e-3 * 0.998 ** (2 * server.round)
    step = max(1, 0.5 * shares @ updates.square().sum(1) / (mean.square().sum() + len(replies) * epsilon))
    vector_to_parameters(parameters_to_vector(net.parameters()) + step * mean, net.parameters())
    return {"step_size": step}


# FedProto: Tan et al., AAAI 2022, arXiv 2105.00243. All parameters stay local, and only prototypes travel.


def fedproto_train(net, batches, worker):
    """Pull each sample's features towards its class's prototype, and return the mean features of each class."""
    optimizer, seen = torch.optim.SGD(net.parameters(), worker.learning_rate, momentum=0.5), {}
    for inputs, targets in batches:
        features = net.features(inputs)
        pairs = list(zip(targets.tolist(), features.detach(), strict=True))
        goals = torch.stack([worker.broadcast.get(label, own) for label, own in pairs])
        optimizer.zero_grad()
        (cross_entropy(net.head(features), targets) + mse_loss(features, goals)).backward()
        optimizer.step()
        for label, own in pairs:
            seen.setdefault(label, []).append(own)
    return {"prototypes": {label: torch.stack(rows).mean(0) for label, rows in seen.items()}}


def fedproto(_net, replies, server):
    """Average the prototypes of each class over the clients that have it."""
    sent = [reply.result["prototypes"] for reply in replies]
    for label in sorted({label for own in sent for label in own}):
        server.broadcast[label] = torch.stack([own[label] for own in sent if label in own]).mean(0)


def fedproto_score(net, batches, worker):
    """Classify by the nearest prototype."""
    prototypes = torch.stack([worker.broadcast.get(label, torch.full((8,), 1e9)) for label in range(3)])
    hits = [torch.cdist(net.features(inputs), prototypes).argmin(1) == targets for inputs, targets in batches]
    return {"accuracy": torch.cat(hits).float().mean()}


# FLTrust: Cao, Fang, Liu and Gong, NDSS 2021, arXiv 2012.13995.


def fltrust(net, replies, server):
    """Trust each update as far as it points the way of the server's own, and give all that update's length."""
    start, own = parameters_to_vector(net.parameters()).detach(), copy.deepcopy(net)
    optimizer = torch.optim.SGD(own.parameters(), server.learning_rate)
    for _ in range(3):
        optimizer.zero_grad()
        cross_entropy(own(ROOT.tensors[0]), ROOT.tensors[1]).backward()
        optimizer.step()
    root = parameters_to_vector(own.parameters()).detach() - start
    directions = nn.functional.normalize(torch.stack([flat(reply.update) for reply in replies]))
    trust = (directions @ root / root.norm()).relu()
    vector_to_parameters(start + root.norm() * trust @ directions / (trust.sum() + 1e-9), net.parameters())


SCENARIO = {
    "name": "server-rules",
    "world_size": 3,
    "batch_size": 8,
    "max_steps": 6,
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "strategy": {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1},
    "topology": {"kind": "star", "bandwidth": "10 Mbit/s", "latency": "5 ms"},
    "compute": {"kind": "constant", "time": "10 ms"},
}

# Loaders that do not shuffle, and whole clients as one batch, give the authors' loops the same batches.
in_order = psgdsim.data.from_torch(*([DataLoader(own, 8) for own in split] for split in (CLIENTS, TESTS)))
whole = psgdsim.data.from_torch(CLIENTS, TESTS)
THREE_FULL_STEPS = {"strategy.full_batch": True, "strategy.local_epochs": 3}

fednova_model = psgdsim.models.from_torch(Net, aggregate=fednova)
fedexp_model = psgdsim.models.from_torch(Net, train=fedexp_train, aggregate=fedexp)
fedproto_model = psgdsim.models.from_torch(Net, train=fedproto_train, aggregate=fedproto, evaluate=fedproto_score)
fltrust_model = psgdsim.models.from_torch(Net, aggregate=fltrust)

METHODS = {
    "FedNova": (fednova_model, in_order, {"optimizer": {"kind": "momentum", "learning_rate": 0.1, "momentum": 0.9}}),
    "FedExP": (fedexp_model, whole, THREE_FULL_STEPS),
    "FedProto": (fedproto_model, in_order, {"strategy.local_parameters": ["*"]}),
    "FLTrust": (fltrust_model, whole, THREE_FULL_STEPS),
}
"""The model, the data and the changes to `SCENARIO` of each method."""


def run(name, out, mode="sim", **changes):
    """Run a method."""
    model, data, overrides = METHODS[name]
    return psgdsim.run(SCENARIO, model=model, data=data, overrides=overrides | changes, mode=mode, out=out, quiet=True)


def weights(result):
    """Return a run's final parameters as one vector; with personal models, those of all clients."""
    clients = range(3) if result.scenario.strategy.parameters["local_parameters"] else [None]
    return torch.cat([parameters_to_vector(result.module(client=rank).parameters()).detach() for rank in clients])
