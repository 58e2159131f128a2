"""Micro-batches, last batches, buckets and local layers of PyTorch modules, against PyTorch itself."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import PATIENT, star

import psgdsim
from psgdsim.base import rng
from psgdsim.base.arrays import trees
from psgdsim.errors import ScenarioError
from psgdsim.models.pytorch.multiplications import count_multiplications
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.strategies.sync.overlap import assign_buckets

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}
BUCKETS = {"kind": "all_reduce", "bucket_size": "4 KiB"}


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture
def modules(torch):
    import torch_models

    return torch_models


@pytest.fixture
def dense(tiny, modules):
    """Two clients of 719 and 718 samples; a batch size of 359 leaves the first one a single sample."""
    return tiny | {"plugins": ["torch_models"], "model": {"kind": "torch_dense"}, "world_size": 2, "max_steps": 1}


def trained(torch, modules, task, batches, accumulation=1):
    """Return the arrays after a plain loop over these batches of sample ids."""
    net, start = modules.dense(10), task.init.function(0, None).params
    net.load_state_dict({name.removeprefix("state/"): torch.tensor(np.asarray(each)) for name, each in start.items()})
    optimizer = torch.optim.SGD(net.parameters(), 0.1)
    inputs, labels = torch.tensor(task.dataset.train_inputs), torch.tensor(task.dataset.train_targets).long()
    for batch in batches:
        optimizer.zero_grad()
        for ids in torch.tensor(np.asarray(batch)).tensor_split(accumulation):
            (torch.nn.functional.cross_entropy(net(inputs[ids]), labels[ids]) * len(ids) / len(batch)).backward()
        optimizer.step()
    return {name: net.state_dict()[name.removeprefix("state/")].numpy() for name in start}


def assert_is_mean(params, models, weights):
    assert "state/norm.running_var" in params
    for name, array in params.items():
        expected = np.average([model[name] for model in models], axis=0, weights=weights)
        np.testing.assert_allclose(array, expected, atol=1e-5, err_msg=name)


def test_local_sgd_accumulates_as_a_plain_loop(torch, modules, dense, tmp_path):
    scenario = dense | {"batch_size": 14, "max_steps": 3}
    scenario["strategy"] = {"kind": "local_sgd", "period": 3, "accumulation": 3}
    task, result = build(from_dict(scenario)).task, psgdsim.run(scenario, out=tmp_path / "run")
    models = [trained(torch, modules, task, task.blocks(2).span(1, 3, rank), 3) for rank in range(2)]
    assert_is_mean(result.params, models, [1, 1])
    assert result.params["state/norm.num_batches_tracked"] == 9


def test_buckets_accumulate_as_a_plain_loop(torch, modules, dense, tmp_path):
    scenario = dense | {"batch_size": 14, "strategy": BUCKETS | {"accumulation": 3}}
    task, result = build(from_dict(scenario)).task, psgdsim.run(scenario, out=tmp_path / "run")
    models = [trained(torch, modules, task, [task.blocks(2).ids(1, rank)], 3) for rank in range(2)]
    assert_is_mean(result.params, models, [1, 1])


@pytest.mark.parametrize(("batch_size", "drop_last", "accumulation"), [(359, True, 1), (100, True, 3), (100, False, 3)])
def test_fedavg_has_the_batches_of_a_data_loader(torch, modules, dense, tmp_path, batch_size, drop_last, accumulation):
    strategy = FEDAVG | {"drop_last": drop_last, "accumulation": accumulation}
    scenario = dense | {"batch_size": batch_size, "strategy": strategy}
    task, result = build(from_dict(scenario)).task, psgdsim.run(scenario, out=tmp_path / "run")
    orders = [rng.stream(1, "local epoch", rank, 0).permutation(task.blocks(2).shard(rank)) for rank in range(2)]
    loaders = [torch.utils.data.DataLoader(order, batch_size, drop_last=drop_last) for order in orders]
    models = [trained(torch, modules, task, loader, accumulation) for loader in loaders]
    assert_is_mean(result.params, models, [len(order) for order in orders])


@pytest.mark.parametrize(
    ("batch_size", "strategy", "message"),
    [
        (359, FEDAVG, r"1 of 2 workers get a last batch of one sample \(ranks 0\).*set strategy.drop_last: true"),
        (359, {"kind": "fedbuff"}, "set strategy.drop_last: true .*more than 1 value per channel"),
        (358, FEDAVG | {"accumulation": 2}, "2 of 2 workers get a last micro-batch of one sample"),
        (3, {"kind": "diloco", "accumulation": 2}, "expected at least 2 samples per micro-batch"),
    ],
)
def test_a_batch_of_one_is_refused_before_the_run(dense, batch_size, strategy, message):
    with pytest.raises(ScenarioError, match=message):
        build(from_dict(dense | {"batch_size": batch_size, "strategy": strategy}))


@pytest.mark.parametrize(
    ("model", "work", "samples"),
    [("torch_cnn", {}, 1437), ("torch_dense", {"local_epochs": 5, "local_steps": 2}, 1436)],
)
def test_a_batch_of_one_that_does_no_harm_is_accepted(dense, tmp_path, model, work, samples):
    scenario = dense | {"model": {"kind": model}, "batch_size": 359, "strategy": FEDAVG | work}
    assert psgdsim.run(scenario, out=tmp_path / "run").summary["samples"] == samples


def test_the_pattern_of_a_layer_keeps_its_running_means_local(dense, tmp_path):
    def moved(pattern):
        strategy = FEDAVG | {"full_batch": True, "local_parameters": [pattern]}
        params = psgdsim.run(dense | {"strategy": strategy}, out=tmp_path / pattern[:4]).params
        return bool(params["state/norm.running_mean"].any())

    assert (moved("norm.*"), moved("head.*")) == (False, True)


@pytest.mark.parametrize("bucket_size", [1, 1320, 4096, 10_000])
def test_buckets_are_those_of_ddp(torch, modules, dense, bucket_size):
    backward = build(from_dict(dense | {"model": {"kind": "torch_deep"}})).task.backward
    names, tensors = zip(*reversed(list(modules.deep(10).named_parameters())), strict=True)
    expected, _ = torch.distributed._compute_bucket_assignment_by_size(list(tensors), [bucket_size])
    buckets = assign_buckets(list(backward.leaf_work), backward.leaf_nbytes, bucket_size)
    assert [[backward.leaf_names[i] for i in each] for each in buckets] == [[names[i] for i in it] for it in expected]


def test_multiplications_are_those_that_pytorch_counts(torch):
    from torch.utils.flop_counter import FlopCounterMode

    nn = torch.nn
    twice = nn.Linear(9, 9)
    net = nn.Sequential(nn.Conv2d(2, 4, 3, groups=2), nn.ConvTranspose2d(4, 3, 3, 2), twice, nn.Tanh(), twice)
    inputs = torch.zeros(2, 2, 6, 6)
    work = count_multiplications(net, dict(net.named_parameters()), lambda: net(inputs))
    with FlopCounterMode(display=False) as counter:
        net(inputs)
    assert 2 * sum(num for name, num in work.items() if "weight" in name) == counter.get_total_flops()
    assert not any(layer._forward_hooks for layer in net.modules())


@pytest.mark.parametrize("model", ["torch_deep", "torch_cnn", "torch_odd"])
def test_buckets_follow_the_gradient_as_in_real_mode_and_keep_the_result(dense, tmp_path, model):
    slow = star("1 Mbit/s", "1 us")
    scenario = dense | {"model": {"kind": model}, "topology": slow, "compute": {"kind": "constant", "time": "300 ms"}}
    plain = psgdsim.run(scenario | {"max_steps": 2}, out=tmp_path / "plain")
    strategy = BUCKETS | {"bucket_size": "1 KiB"}
    buckets = psgdsim.run(scenario | {"max_steps": 2, "strategy": strategy}, out=tmp_path / "buckets")
    assert plain.summary["time_s"] <= buckets.summary["time_s"] < 1.1 * plain.summary["time_s"]
    for name, array in plain.params.items():
        np.testing.assert_allclose(buckets.params[name], array, atol=1e-6)


@pytest.mark.real
@pytest.mark.parametrize(
    "strategy", [BUCKETS, FEDAVG | {"accumulation": 3, "drop_last": True}], ids=lambda it: it["kind"]
)
def test_real_mode_has_the_same_bits(dense, tmp_path, strategy):
    scenario = dense | {"model": {"kind": "torch_cnn"}, "batch_size": 200, "max_steps": 2, "strategy": strategy}
    simulated = psgdsim.run(scenario, out=tmp_path / "sim")
    real = psgdsim.run(scenario | PATIENT, out=tmp_path / "real", mode="real")
    assert trees.digest(real.params) == trees.digest(simulated.params)
