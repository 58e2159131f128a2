"""A module trains as in a plain PyTorch loop, or the run is refused."""

from __future__ import annotations

import copy

import numpy as np
import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.models import from_torch
from psgdsim.strategies import Strategy, register_strategy

torch = pytest.importorskip("torch")
nn, TensorDataset, DataLoader = torch.nn, torch.utils.data.TensorDataset, torch.utils.data.DataLoader

INPUTS = torch.randn(12, 4, generator=torch.Generator().manual_seed(0))
LABELS = (INPUTS[:, 0] > 0).long()
SAMPLES = TensorDataset(INPUTS, LABELS)
FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}


@pytest.fixture
def run(tmp_path_factory):
    """Train on all samples in each step."""

    def train(model, data=None, overrides=(), **changes):
        objects = {"model": model, "data": data or psgdsim.data.from_torch(SAMPLES, SAMPLES)}
        scenario = small_scenario(**{"world_size": 2, "batch_size": 6, **changes}, without=objects)
        out = tmp_path_factory.mktemp("runs") / "run"
        return psgdsim.run(scenario, overrides=overrides, **objects, out=out, quiet=True)

    return train


def loss(net, batch):
    return nn.functional.cross_entropy(net(batch[0]), batch[1])


def assert_trains_like(result, net, make_optimizer, batches):
    net = copy.deepcopy(net)
    optimizer = make_optimizer(net)
    for batch in batches:
        optimizer.zero_grad()
        loss(net, batch).backward()
        optimizer.step()
    torch.testing.assert_close(result.module().state_dict(), net.state_dict(), rtol=1e-4, atol=1e-5)


class Heads(nn.Module):
    """The second head is used in the steps `used_in`."""

    def __init__(self, used_in=()):
        super().__init__()
        self.first, self.second, self.used_in = nn.Linear(4, 2), nn.Linear(4, 2), used_in
        self.register_buffer("steps", torch.tensor(0))

    def forward(self, inputs):
        self.steps += self.training
        return self.first(inputs) + (self.second(inputs) if self.steps.item() in self.used_in else 0)


OPTIMIZERS = {
    "adamw": ({}, lambda net: torch.optim.AdamW(net.parameters(), 0.1)),
    "adam": ({"weight_decay": 0.1}, lambda net: torch.optim.Adam(net.parameters(), 0.1, weight_decay=0.1)),
    "momentum": ({"weight_decay": 0.1}, lambda net: torch.optim.SGD(net.parameters(), 0.1, 0.9, weight_decay=0.1)),
}


@pytest.mark.parametrize("used_in", [(), (2, 3)], ids=["never", "sometimes"])
@pytest.mark.parametrize("kind", OPTIMIZERS)
def test_an_optimizer_skips_the_parameters_that_a_step_does_not_use(run, kind, used_in):
    net, (keys, make_optimizer) = Heads(used_in), OPTIMIZERS[kind]
    result = run(from_torch(lambda: net), optimizer={"kind": kind, "learning_rate": 0.1, **keys})
    assert_trains_like(result, net, make_optimizer, [SAMPLES[:]] * 4)


def test_a_translated_optimizer_skips_them_too(run):
    def make_optimizer(net, rate):
        groups = [{"params": net.first.parameters()}, {"params": net.second.parameters(), "lr": 0.2}]
        return torch.optim.AdamW(groups, rate)

    net = Heads(used_in=(2, 3))
    result = run(from_torch(lambda: net, optimizer=make_optimizer))
    assert_trains_like(result, net, lambda copied: make_optimizer(copied, 0.1), [SAMPLES[:]] * 4)


def test_clients_skip_them_and_several_servers_are_refused(run):
    net, decay = Heads(), {"kind": "sgd", "learning_rate": 0.1, "weight_decay": 0.1}
    trained = run(from_torch(lambda: net), optimizer=decay, strategy=FEDAVG).module()
    assert torch.equal(trained.second.weight, net.second.weight)
    with pytest.raises(ScenarioError, match=r"strategy\.servers: the optimizer must skip parameters"):
        run(from_torch(lambda: net, state="recomputed"), optimizer=decay, strategy={"kind": "ssgd", "servers": 2})


def counting(start):
    net = Heads()
    net.steps.fill_(start)
    return net


def one_pass(net, batches, _worker):
    optimizer = torch.optim.SGD(net.parameters(), 0.1)
    for batch in batches:
        optimizer.zero_grad()
        loss(net, batch).backward()
        optimizer.step()


def plain_mean(net, replies, _server):
    states = [reply.state_dict() for reply in replies]
    net.load_state_dict(
        {name: sum(state[name] for state in states) / 2 for name in states[0]} | {"steps": states[0]["steps"]}
    )


@pytest.mark.parametrize(
    ("keys", "strategy"),
    [({}, "all_reduce"), ({}, FEDAVG), ({"train": one_pass, "aggregate": plain_mean}, FEDAVG)],
    ids=["all_reduce", "fedavg", "own code"],
)
def test_a_large_integer_buffer_keeps_counting(run, keys, strategy):
    result = run(from_torch(lambda: counting(2**40 + 1), **keys), strategy=strategy)
    assert result.module().steps.item() == 2**40 + 5


def test_a_large_count_continues_from_a_checkpoint_and_then_from_that_run(run, tmp_path):
    torch.save(counting(2**40 + 1).state_dict(), tmp_path / "start.pt")
    model = from_torch(Heads)
    first = run(model, overrides={"model.weights": str(tmp_path / "start.pt")})
    assert run(model, overrides={"model.weights": str(first.folder)}).module().steps.item() == 2**40 + 9


class Tempered(nn.Linear):
    def __init__(self, temperature):
        super().__init__(4, 2)
        self.temperature, self.last = temperature, None

    def forward(self, inputs):
        self.last = inputs.sum().item()
        return super().forward(inputs) / self.temperature


@pytest.mark.parametrize("temperature", [1.0, torch.ones(2)], ids=["number", "tensor"])
def test_aggregate_may_call_the_module_but_not_change_its_attributes(run, temperature):
    def aggregate(net, _replies, server):
        net(server.round * INPUTS)
        if server.round == 3:
            net.temperature /= 2

    with pytest.raises(PsgdsimError, match=r"attribute 'temperature'.*server\.broadcast.*in round 3"):
        run(from_torch(lambda: Tempered(temperature), aggregate=aggregate), strategy=FEDAVG)


def test_an_evaluation_stays_in_eval_mode_if_the_loss_calls_train(run):
    model = from_torch(
        lambda: nn.Sequential(nn.Dropout(0.5), nn.Linear(4, 2)), loss=lambda net, batch: loss(net.train(), batch)
    )
    result = run(model)
    assert result.summary["final"]["test_loss"] == pytest.approx(loss(result.module(), SAMPLES[:]).item(), rel=1e-5)


def test_a_scheduler_that_ends_before_the_run_is_refused(run):
    def make_optimizer(net, rate):
        optimizer = torch.optim.SGD(net.parameters(), rate)
        return optimizer, torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=10, cycle_momentum=False)

    model = from_torch(Heads, optimizer=make_optimizer)
    assert run(model, max_steps=10).summary["steps"] == 10
    for limit in (
        {"max_steps": 20},
        {"max_steps": None, "max_time": "1 s", "compute": {"kind": "constant", "time": "1 ms"}},
    ):
        with pytest.raises(ScenarioError, match=r"OneCycleLR ends after step 11 .* write max_steps: 11"):
            run(model, **limit)


@register_strategy("same_batch_twice_for_test")
def same_batch_twice() -> Strategy:
    async def worker(node, task):
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            losses = [(await node.compute(task.gradients, [state.params], [np.arange(12)]))[0][0] for _ in range(2)]
            node.record(first=losses[0], second=losses[1])
            await node.checkpoint(step, [state.params])

    return Strategy(worker)


def test_each_use_of_a_batch_in_a_users_strategy_has_new_dropout_masks(run):
    steps = run(
        from_torch(lambda: nn.Sequential(nn.Dropout(0.5), nn.Linear(4, 2))), strategy="same_batch_twice_for_test"
    ).steps
    by_rank = [[*steps["first"][steps["rank"] == rank], *steps["second"][steps["rank"] == rank]] for rank in (0, 1)]
    assert by_rank[0] == by_rank[1]
    assert len(set(by_rank[0])) == 8


def copies(index, num):
    return TensorDataset(INPUTS[[index] * num], LABELS[[index] * num])


@pytest.mark.parametrize(
    "wrap", [lambda samples: samples, lambda samples: DataLoader(samples, 2)], ids=["Datasets", "streams"]
)
def test_workers_with_their_own_data_count_by_their_samples(run, wrap):
    net, pooled = nn.Linear(4, 2), SAMPLES[[0] * 12 + [1] * 4]
    data = psgdsim.data.from_torch([wrap(copies(0, 12)), wrap(copies(1, 4))], SAMPLES)
    result = run(from_torch(lambda: net, loss=loss), data, batch_size=2, evaluate={"max_rows": 16})
    assert_trains_like(result, net, lambda net: torch.optim.SGD(net.parameters(), 0.1), [pooled] * 4)
    assert result.summary["final"]["train_loss"] == pytest.approx(loss(result.module(), pooled).item(), rel=1e-5)


def test_a_streams_short_batch_counts_by_its_size(run):
    model, data = from_torch(Heads, loss=loss), psgdsim.data.from_torch([DataLoader(SAMPLES, 8)])
    assert run(model, data, world_size=1, batch_size=8).summary["samples"] == 2 * len(SAMPLES)
    with pytest.raises(ScenarioError, match="expected micro-batches of one size, 8; a stream's last batch has 4"):
        run(model, data, world_size=1, batch_size=16, strategy={"kind": "all_reduce", "accumulation": 2})


@pytest.mark.parametrize(
    ("streams", "keys", "message"),
    [
        (lambda _rank: DataLoader(SAMPLES, 6), {}, "ranks 0 and 1 begin with the same batches"),
        (lambda rank: [SAMPLES[rank : rank + 3]] * 4, {}, "as the scenario says; got 3. Set batch_size: 3"),
        (lambda rank: DataLoader(copies(rank, 8), 6), {"drop_last": True}, "drop_last cannot act on streams"),
    ],
    ids=["same", "size", "drop_last"],
)
def test_streams_that_contradict_the_scenario_are_refused(run, streams, keys, message):
    with pytest.raises(ScenarioError, match=message):
        run(from_torch(Heads, loss=loss), psgdsim.data.from_torch(streams, **keys))
