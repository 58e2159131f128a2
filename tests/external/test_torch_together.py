"""Calls of a small PyTorch module that enter PyTorch together: under one set of guards, or through `vmap`."""

from __future__ import annotations

import contextlib
import os
import random

import jax
import numpy as np
import pytest

import psgdsim
from psgdsim import data, models, scenario
from psgdsim.errors import PsgdsimError
from psgdsim.models.host import PROCESSES_VARIABLE, HostCall, PostponedCalls
from psgdsim.models.pytorch import stacked
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.scenario.experiment import build
from psgdsim.scenario.reading.objects import SourceWithObjects
from psgdsim.sim.values import fork_pool

torch = pytest.importorskip("torch")
nn = torch.nn
TensorDataset, Subset = torch.utils.data.TensorDataset, torch.utils.data.Subset

INPUTS = torch.randn(200, 4, generator=torch.Generator().manual_seed(0))
ROWS = TensorDataset(INPUTS, (INPUTS[:, 0] > 0).long())
IDS = np.arange(stacked.MIN_RANKS * 4).reshape(-1, 4)


class Net(nn.Module):
    """Two layers, with `between(net, hidden)` between them."""

    def __init__(self, between=lambda net, hidden: hidden, width=8):
        super().__init__()
        self.first, self.last, self.between, self.count = nn.Linear(4, width), nn.Linear(width, 2), between, 0

    def forward(self, inputs):
        return self.last(self.between(self, self.first(inputs).tanh()))


class OneByOne(torch.utils.data.Dataset):
    def __init__(self, rows):
        self.rows = rows

    def __len__(self):
        return len(self.rows)

    def __getitem__(self, index):
        return self.rows[index]


def entropy(net, batch):
    return nn.functional.cross_entropy(net(batch[0]), batch[1])


def count(net, hidden):
    net.count += 1
    return hidden


def dropout(net, hidden):
    return nn.functional.dropout(hidden, 0.5, net.training)


def with_hook():
    net = Net()
    net.last.weight.register_hook(lambda gradient: gradient.clamp(-100, 100))
    return net


def unless_refused(net, hidden):
    with contextlib.suppress(RuntimeError):
        return hidden / hidden.abs().max().item()
    return hidden


@pytest.fixture
def bare(tiny):
    return {key: value for key, value in tiny.items() if key not in ("model", "data")} | {"batch_size": 4}


@pytest.fixture
def task_of(bare):
    def task(make, samples=ROWS, **keywords):
        source = SourceWithObjects.of_call(bare, models.from_torch(make, **keywords), data.from_torch(samples, ROWS))
        return build(scenario.read(source)).task

    return task


def functions_called(task):
    host, functions = task.model.host, []
    compute = host.compute
    host.compute = lambda *calls: functions.extend(call.function for call in calls) or compute(*calls)
    return functions


def of_ranks(task, params, axis=None):
    """Return the losses and gradients of `IDS`, as the vectorized engine computes them."""
    return jax.jit(jax.vmap(lambda own, ids: task.gradients.function([own], [ids]), (axis, 0)))(params, IDS)


@pytest.mark.parametrize(("loss", "axis"), [(None, None), (entropy, 0)], ids=["shared model", "own models and loss"])
def test_vmap_gives_the_gradients_of_single_calls(loss, axis, task_of):
    task = task_of(Net, loss=loss)
    params, functions = task.init.function(0, None).params, functions_called(task)
    own = [jax.tree.map(lambda leaf, rank=rank: leaf + (axis == 0) * rank / 10, params) for rank in range(len(IDS))]
    together = of_ranks(task, params if axis is None else jax.tree.map(lambda *leaves: np.stack(leaves), *own), axis)
    assert functions == [stacked.STACKED_GRADIENTS]
    for rank, ids in enumerate(IDS):
        alone = task.gradients.function([own[rank]], [ids])
        for stack, leaf in zip(jax.tree.leaves(together), jax.tree.leaves(alone), strict=True):
            np.testing.assert_allclose(stack[rank], leaf, atol=1e-5)


@pytest.mark.parametrize(
    "make",
    [
        lambda: Net(dropout),
        lambda: Net(lambda net, hidden: hidden + 0 * np.random.rand()),
        lambda: Net(lambda net, hidden: hidden + 0 * random.random()),
        lambda: Net(lambda net, hidden: hidden if hidden.max() < 9 else -hidden),
        lambda: Net(unless_refused),
        lambda: Net(count),
        lambda: nn.Sequential(nn.BatchNorm1d(4), Net()),
        with_hook,
        lambda: Net(width=20_000),
    ],
    ids=["dropout", "numpy", "random", "branch", "caught error", "counter", "batch norm", "hook", "large"],
)
def test_a_module_that_vmap_would_change_or_slow_down_gets_single_calls(make, task_of):
    assert not task_of(make).model.host.can_stack()


def test_samples_from_the_users_code_get_single_calls(task_of):
    assert not task_of(Net, OneByOne(ROWS)).model.host.can_stack()


def test_a_change_of_a_parameter_is_refused_although_the_trial_made_none(task_of):
    def clamp(net, hidden):
        net.last.bias.detach().clamp_(-5, 5)
        return hidden

    task = task_of(lambda: Net(clamp))
    assert task.model.host.can_stack()
    params = jax.tree.map(lambda leaf: leaf + 10, task.init.function(0, None).params)
    with pytest.raises(Exception, match=r"the forward pass changes the trained parameter 'last\.bias'"):
        jax.block_until_ready(of_ranks(task, params))


def test_a_write_that_the_guard_misses_does_not_reach_the_next_call(task_of):
    def write(net, hidden):
        net.first.weight.data[0, 1] += 1
        return hidden

    direct = (task := task_of(lambda: Net(write, width=300))).direct
    params, calls = task.init.function(0, None).params, PostponedCalls()
    with calls.collecting():
        losses = [direct.gradient(params, ids, 0)[0] for ids in IDS[:3]]
    assert [loss.wait() for loss in losses] == [direct.gradient(params, ids, 0)[0] for ids in IDS[:3]]


def test_an_error_reaches_every_call_that_was_made_with_it(task_of):
    task, calls = task_of(Net), PostponedCalls()
    params = task.init.function(0, None).params
    with calls.collecting():
        losses = [task.direct.gradient(params, ids, 0)[0] for ids in (IDS[0], IDS[1] + 10**6)]
    for loss in losses:
        with pytest.raises(PsgdsimError, match="IndexError"):
            loss.wait()


def test_the_ranks_of_a_step_share_one_set_of_guards_and_keep_their_bits(bare, tmp_path, monkeypatch):
    guards, guard = [], TorchNetwork.forbid_mutation
    monkeypatch.setattr(
        TorchNetwork, "forbid_mutation", lambda *given, **named: guards.append(1) or guard(*given, **named)
    )
    monkeypatch.setattr(fork_pool, "_hand_over_seconds", lambda: 100.0)
    settings = bare | {"world_size": 6, "max_steps": 8, "trace": "off", "evaluate": {"every": None, "max_rows": 8}}
    settings |= {"strategy": "ssgd", "compute": {"kind": "constant", "time": "1 ms"}}

    def run(num, warm_up):
        monkeypatch.setenv(PROCESSES_VARIABLE, str(num))
        monkeypatch.setattr(fork_pool, "WARM_UP_SECONDS", warm_up)
        objects = {"model": models.from_torch(lambda: Net(dropout), loss=entropy), "data": data.from_torch(ROWS)}
        return psgdsim.run(settings, **objects, out=tmp_path / str(num), reuse=False).summary["params_sha256"]

    together = run(2, 1)
    assert len(guards) < 3 * 8
    assert together == run(3, 0)


def test_only_long_calls_go_to_forks(monkeypatch):
    def compute(*calls):
        for call in calls:
            call.outputs["pid"][...] = os.getpid()

    def seconds(compute, *calls):
        compute(*calls)
        return sum(1.0 for call in calls if call.function == "long")

    monkeypatch.setattr(fork_pool, "call_seconds", seconds)
    with contextlib.closing(fork_pool.ForkPool(compute, 2)) as pool:
        for function, are_local in (("long", [True, False]), ("short", [True, True])):
            calls = [HostCall(function, {}, {"pid": np.zeros((), int)}) for _ in are_local]
            pool.run(calls)
            assert [call.outputs["pid"] == os.getpid() for call in calls] == are_local


@pytest.mark.parametrize("loss", [None, entropy])
def test_rows_of_tensors_are_read_as_their_samples_are(loss, task_of):
    shards = [Subset(Subset(ROWS, range(199, 0, -1)), torch.arange(first, 190, 3)) for first in range(3)]
    ids = np.array([150, 3, 96, 3, 189, 0])
    whole, single = (task_of(Net, each, loss=loss) for each in (shards, [*map(OneByOne, shards)]))
    assert (whole.dataset.reader.is_plain, single.dataset.reader.is_plain) == (True, False)
    for found, expected in zip(whole.samples(ids), single.samples(ids), strict=True):
        np.testing.assert_array_equal(np.asarray(found), np.asarray(expected), strict=True)


def test_a_probe_takes_the_runs_samples_and_still_notices_a_change_of_any(bare, tmp_path, monkeypatch):
    loads = tmp_path / "loads"
    loads.mkdir()

    def load():
        (loads / str(len([*loads.iterdir()]))).touch()
        unused = torch.zeros(len(INPUTS))
        unused[-1] = float(os.environ["LAST VALUE".replace(" ", "_")])  # no hash of the code finds this variable
        return TensorDataset(*ROWS.tensors, unused)

    def run(value):
        monkeypatch.setenv("LAST_VALUE", value)
        objects = {"model": models.from_torch(Net, loss=entropy), "data": data.from_torch(load)}
        psgdsim.run(bare | {"max_steps": 1, "trace": "off"}, **objects, out=tmp_path / "run", quiet=True)
        return len([*loads.iterdir()])

    assert (run("1"), run("1")) == (1, 2)
    with pytest.raises(PsgdsimError, match=r"what your code computes \(the data\)"):
        run("2")
