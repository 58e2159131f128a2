"""Modules and `Dataset`s that change tensors, hold threads or connections, or work only in training."""

from __future__ import annotations

import copy
import itertools
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import psgdsim
from psgdsim import data, models
from psgdsim.errors import PsgdsimError
from psgdsim.models.host import PROCESSES_VARIABLE
from psgdsim.models.pytorch import building
from psgdsim.sim.values import fork_pool, fork_worker

torch = pytest.importorskip("torch")
own = pytest.importorskip("own_parts.own_training")
nn, checkpoint = torch.nn, pytest.importorskip("torch.utils.checkpoint").checkpoint

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}
SAME = [torch.utils.data.Subset(own.PAIRS, [rank] * 8) for rank in range(2)]
"""All batches of a worker are equal."""


@pytest.fixture
def run(tiny, tmp_path, monkeypatch):
    """Run a module on some processes, which are forked at once; the result has the lines that the run said."""
    monkeypatch.setattr(fork_pool, "WARM_UP_SECONDS", 0)
    bare = {key: value for key, value in tiny.items() if key not in ("model", "data")}
    bare |= {"world_size": 2, "batch_size": 4, "max_steps": 4, "evaluate": {"every": None, "max_rows": 8}}
    numbers = itertools.count()

    def call(make, samples=SAME, num=1, changes=None, **keys):
        monkeypatch.setenv(PROCESSES_VARIABLE, str(num))
        objects = {"model": models.from_torch(make, **keys), "data": data.from_torch(samples, test_share=0)}
        said, out = [], tmp_path / str(next(numbers))
        result = psgdsim.run(bare | (changes or {}), **objects, out=out, announce=said.append)
        vars(result)["said"] = "\n".join(said)
        return result

    return call


def called(net, batch):
    return net(*batch)


def loop(start, num_steps):
    """Return a module after the steps of DDP on `SAME`, whose replicas agree on all that they change."""
    nets = [copy.deepcopy(start) for _ in SAME]
    for _ in range(num_steps):
        for net, samples in zip(nets, SAME, strict=True):
            net.zero_grad()
            called(net, torch.utils.data.default_collate(list(samples))).backward()
        for pair in zip(*(net.parameters() for net in nets), strict=True):
            for each in pair if pair[0].requires_grad else ():
                each.data -= 0.1 * (pair[0].grad + pair[1].grad) / 2
    return nets[0]


def assert_close(result, net):
    torch.testing.assert_close(result.module().state_dict(), net.state_dict(), atol=1e-6, rtol=0)


# --- tensors that a forward pass changes --------------------------------------------------------------------------


class Taught(nn.Module):
    """A frozen teacher follows the student in every `period`-th step."""

    def __init__(self, period=1):
        super().__init__()
        self.student, self.period = nn.Linear(4, 2), period
        self.teacher = copy.deepcopy(self.student).requires_grad_(False)
        self.register_buffer("count", torch.tensor(0))

    def forward(self, inputs, targets):
        self.count += self.training
        if self.training and self.count % self.period == 0:
            for slow, quick in zip(self.teacher.parameters(), self.student.parameters(), strict=True):
                slow.data.mul_(0.5).add_(quick.data, alpha=0.5)
        outputs = self.student(inputs)
        return nn.functional.cross_entropy(outputs, targets) + (outputs - self.teacher(inputs)).square().mean()


@pytest.mark.parametrize("num", [1, 2])
def test_a_frozen_parameter_that_training_changes_is_kept(num, run):
    start = Taught()
    before = copy.deepcopy(start)
    assert_close(run(lambda: start, num=num, loss=called), loop(before, 4))
    torch.testing.assert_close(start.state_dict(), before.state_dict())


def test_a_change_that_comes_late_is_refused_by_name_until_it_is_declared(run):
    start = Taught(period=3)
    with pytest.raises(PsgdsimError, match=r"a step changes 'teacher.weight', .* state=\['teacher.weight'\]"):
        run(lambda: copy.deepcopy(start), loss=called)
    assert_close(run(lambda: start, loss=called, state=["teacher.*"]), loop(start, 4))


class Bounded(nn.Embedding):
    def forward(self, inputs, _targets):
        return (super().forward((1000 * inputs.abs()).long() % 400) - 3).square().mean()


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, FEDAVG], ids=["gradients", "steps"])
def test_a_change_of_a_trained_parameter_is_refused_by_name(strategy, run):
    with pytest.raises(PsgdsimError, match="the forward pass changes the trained parameter 'weight'"):
        run(lambda: Bounded(400, 16, max_norm=1.0), changes={"strategy": strategy}, loss=called)


def test_custom_optimizer_keeps_in_place_parameter_changes(run):
    def optimizer(net, _rate):
        return torch.optim.SGD(net.parameters(), 0.0)

    net = Bounded(400, 16, max_norm=1.0)
    result = run(
        lambda: copy.deepcopy(net), [SAME[1]] * 2, changes={"strategy": FEDAVG}, loss=called, optimizer=optimizer
    )
    net(*own.PAIRS[1])
    assert_close(result, net)


# --- gradients and evaluations ------------------------------------------------------------------------------------


class Saving(nn.Sequential):
    def forward(self, inputs, targets):
        # The inputs do not depend on the parameters, so `autograd.grad` would leave the first layer out.
        hidden = (
            checkpoint(self[0], inputs.requires_grad_(), use_reentrant=True)
            if torch.is_grad_enabled()
            else self[0](inputs)
        )
        return nn.functional.cross_entropy(self[1](hidden), targets)


def test_reentrant_checkpointing_has_all_gradients(run):
    start = Saving(nn.Linear(4, 3), nn.Linear(3, 2))
    assert_close(run(lambda: start, loss=called), loop(start, 4))


def test_a_loss_that_exists_only_in_training_is_evaluated_in_training_mode(run):
    def loss(net, batch):
        return sum(({"entropy": own.entropy(net, batch)} if net.training else [net(batch[0])]).values())

    only, usual = (run(own.make, own.PAIRS, loss=each) for each in (loss, own.entropy))
    assert only.summary["params_sha256"] == usual.summary["params_sha256"]
    assert "the loss fails in eval mode, so evaluations have dropout and batch statistics" in only.said
    assert only.summary["final"]["train_loss"] > 0


@pytest.mark.parametrize(
    ("strategy", "optimizer"),
    [
        ({"kind": "all_reduce"}, {"kind": "adam"}),
        (FEDAVG, {"kind": "sgd", "schedule": {"kind": "cosine", "total_steps": 5}}),
        (FEDAVG | {"local_parameters": ["1.*"]}, {"kind": "momentum", "nesterov": True, "weight_decay": 0.1}),
        ({"kind": "fedbuff", "buffer_size": 2}, {"kind": "momentum"}),
    ],
    ids=["gradients", "sgd", "nesterov", "momentum"],
)
def test_direct_pytorch_calls_match_calls_through_jax(strategy, optimizer, run, monkeypatch):
    functions, direct_of = set(), building.make_direct_calls

    def watched(host):
        compute = host.compute
        host.compute = lambda *calls: functions.update(call.function for call in calls) or compute(*calls)
        return direct_of(host)

    changes = {"strategy": strategy, "optimizer": optimizer | {"learning_rate": 0.1}, "max_steps": 2, "batch_size": 10}
    results = []
    for replacement in (watched, lambda _host: None):
        monkeypatch.setattr(building, "make_direct_calls", replacement)
        results.append(run(own.make, own.PAIRS, changes=changes, loss=own.entropy))
    assert functions & {"gradient", "gradient of samples", "steps"} == {
        "gradient of samples" if optimizer["kind"] == "adam" else "steps"
    }
    # Without its optimizations, as in the tests, XLA may round a product and its sum separately.
    assert all(np.allclose(each, results[1].params[name], atol=1e-5) for name, each in results[0].params.items())
    np.testing.assert_allclose(results[0].steps["loss"], results[1].steps["loss"], atol=1e-5)


# --- threads ------------------------------------------------------------------------------------------------------


class Table(torch.utils.data.Dataset):
    """Samples behind a connection that only the thread that opened it may use."""

    def __init__(self):
        self.connection, self.pid = sqlite3.connect(":memory:"), os.getpid()

    def __len__(self):
        return 140

    def __getitem__(self, index):
        assert os.getpid() == self.pid, "the connection is not valid in a fork"
        [(value,)] = self.connection.execute("select ? / 140.0", (index,))
        return torch.full((512,), value), index % 2


@pytest.mark.parametrize(
    ("num", "keys", "changes"),
    [
        (1, {}, {"strategy": {"kind": "all_reduce", "accumulation": 2}}),
        (1, {"loss": own.entropy}, {"world_size": 34, "batch_size": 2, "max_steps": 1}),
        (2, {"loss": own.entropy}, {}),
    ],
    ids=["compiled", "vectorized", "after a fork has failed"],
)
def test_in_one_process_all_calls_come_from_the_thread_that_started_the_run(num, keys, changes, run):
    table = Table()
    result = run(lambda: nn.Linear(512, 200 if keys else 2), table, num, changes, **keys)
    table.connection.close()
    assert result.summary["status"] == "completed"
    assert ("works in this process, but not in a fork of it" in result.said) == (num > 1)


class Pooled(torch.utils.data.Subset):
    def __getitems__(self, indices):
        return list(self.threads.map(self.__getitem__, indices))


def test_a_fork_that_waits_for_threads_is_noticed_and_changes_no_bit(run, monkeypatch):
    monkeypatch.setattr(fork_worker, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(fork_pool, "HANG_TIMEOUT", 0.2)
    samples = Pooled(own.PAIRS, range(96))
    with ThreadPoolExecutor(1) as samples.threads:
        alone, several = (run(own.make, samples, num, loss=own.entropy) for num in (1, 2))
    assert several.summary["params_sha256"] == alone.summary["params_sha256"]
    assert several.said.count("The run continues on one core, as with PSGDSIM_TORCH_PROCESSES=1") == 1
