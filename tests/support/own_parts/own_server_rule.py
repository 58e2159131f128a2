"""A method that uses all that `aggregate=` offers, at the top level so that real mode can import it."""

from __future__ import annotations

import torch
from builders.scenarios import small_scenario, star
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import psgdsim

SCENARIO = small_scenario(
    "server-rule", world_size=3, batch_size=8, max_steps=4,
    strategy={"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}, topology=star("10 Mbit/s", "1 ms"),
    compute={"kind": "constant", "time": "10 ms"}, evaluate={"every": "2 steps"}, without=["model", "data"],
)  # fmt: skip


def _loader(num, seed):
    inputs = torch.randn(num, 4, generator=torch.Generator().manual_seed(seed))
    return DataLoader(TensorDataset(inputs + seed % 3 - 1, (inputs[:, 0] > 0).long()), 8)


CLIENTS = [_loader(num, rank) for rank, num in enumerate((16, 24, 40))]
TESTS = [_loader(16, 3 + rank) for rank in range(3)]


def make():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 3), nn.Tanh(), nn.Linear(3, 2))


def entropy(net, batch):
    return nn.functional.cross_entropy(net(batch[0]), batch[1])


def train(net, batches, worker):
    optimizer = torch.optim.SGD(net.parameters(), lr=worker.learning_rate)
    for batch in batches:
        features = net[0](batch[0]).mean(0)
        loss = entropy(net, batch) + (features - worker.broadcast.get("centre", 0)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    worker.state["bias"] = worker.state.get("bias", 0) + net[2].bias.detach()
    return {"loss": loss, "features": {worker.rank: features.detach()}}


def aggregate(net, replies, server):
    velocity = server.state.setdefault("velocity", {})
    for name, parameter in net.named_parameters():
        mean = sum(reply.samples / 80 * reply.update[name] / reply.steps for reply in replies)
        velocity[name] = 0.9 * velocity.get(name, 0) + mean
        parameter.data += server.learning_rate * server.round * velocity[name]
    server.broadcast["centre"] = torch.stack(
        [row for reply in replies for row in reply.result["features"].values()]
    ).mean(0)
    return {"all_steps": sum(reply.steps for reply in replies)}


def evaluate(net, batches, worker):
    net[2].bias.data += worker.state.get("bias", 0)
    net[0].bias.data -= worker.broadcast.get("centre", 0)
    return {"loss": sum(entropy(net, batch) for batch in batches) / len(batches)}


model = psgdsim.models.from_torch(make, train=train, aggregate=aggregate, evaluate=evaluate)
data = psgdsim.data.from_torch(CLIENTS, TESTS)


def _with_momentum(net, replies, server):
    for name, parameter in net.named_parameters():
        server.state[name] = 0.5 * server.state.get(name, 0) + sum(reply.update[name] for reply in replies)
        parameter.data += server.state[name]


on_digits = psgdsim.models.from_torch(lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10)), aggregate=_with_momentum)


def _return_model(net, batches, worker):
    train(net, batches, worker)
    return {"model": net.state_dict()}


def _take_first_result(net, replies, _server):
    net.load_state_dict(replies[0].result["model"])


from_results = psgdsim.models.from_torch(make, train=_return_model, aggregate=_take_first_result)
