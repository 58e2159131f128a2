"""Codecs, strategies and optimizers that work on matrices, with modules whose outputs are not on the last axis."""

from __future__ import annotations

import jax
import numpy as np
import pytest

import psgdsim
from psgdsim.base.arrays.layout import Layout
from psgdsim.core.optimizers import muon
from psgdsim.models import from_equinox, from_torch, register_model
from psgdsim.models.pytorch.layout import infer_layout
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

torch = pytest.importorskip("torch")
nn = torch.nn

POWER_SGD = {"kind": "power_sgd", "rank": 4}

KEPT_GROUPS = []
"""Process groups that must outlive their test, because no other owner can free one safely.

The callbacks of PowerSGD's hook hold the group, and gloo's thread drops them: as the last owner it would join itself,
which aborts the process. DDP would free the group while it holds the GIL, for which that thread may be waiting.
"""


class Block(nn.Module):
    def __init__(self, inputs, outputs):
        super().__init__()
        first, second = (
            nn.Conv2d(inputs, outputs, 3, 2, 1, bias=False),
            nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False),
        )
        self.main = nn.Sequential(first, nn.BatchNorm2d(outputs), nn.ReLU(), second, nn.BatchNorm2d(outputs))
        self.shortcut = nn.Conv2d(inputs, outputs, 1, 2, bias=False)

    def forward(self, images):
        return (self.main(images) + self.shortcut(images)).relu()


def resnet():
    return nn.Sequential(nn.Conv2d(1, 16, 3), Block(16, 32), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(32, 10))


@register_model("resnet_of_a_layout_test")
def resnet_model():
    """Classify digits with one residual block."""
    return from_torch(resnet)


@pytest.fixture
def scenario(tiny):
    model = {"kind": "resnet_of_a_layout_test"}
    return tiny | {"model": model, "world_size": 2, "max_steps": 1, "evaluate": {"max_rows": 8}}


def layout(module):
    return infer_layout(module, dict(module.named_parameters()))


def test_each_type_of_layer_has_its_axis():
    layers = {
        "dense": nn.Linear(3, 1),
        "conv": nn.Conv1d(2, 1, 3),
        "up": nn.ConvTranspose2d(2, 4, 3),
        "normed": nn.utils.parametrizations.spectral_norm(nn.ConvTranspose1d(2, 4, 3)),
        "lstm": nn.LSTMCell(2, 3),
        "head": nn.Linear(4, 9),
        "words": nn.Embedding(9, 4),
        "bags": nn.EmbeddingBag(9, 4),
        "own": nn.ParameterList([torch.zeros(1, 5, 4)]),
    }
    layers["words"].weight = layers["head"].weight
    first = dict.fromkeys(["dense.weight", "conv.weight", "lstm.weight_ih", "lstm.weight_hh"], 0)
    second = dict.fromkeys(["up.weight", "normed.parametrizations.weight.original", "own.0"], 1)
    assert layout(nn.ModuleDict(layers)) == Layout(first | second, ["head.weight", "bags.weight"])


def test_the_dense_layers_of_gpt2_have_their_outputs_last():
    utils = pytest.importorskip("transformers.pytorch_utils")
    assert layout(utils.Conv1D(6, 2)) == Layout({"weight": -1})


def bytes_of_the_hook(module, folder, monkeypatch):
    """Return the bytes that `powerSGD_hook` gives to `all_reduce` in one step."""
    from torch import distributed
    from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook as hook

    sizes, all_reduce = [], distributed.all_reduce
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    monkeypatch.setattr(distributed, "all_reduce", lambda it, **keys: sizes.append(it.nbytes) or all_reduce(it, **keys))
    distributed.init_process_group("gloo", store=distributed.FileStore(str(folder / "store"), 1), rank=0, world_size=1)
    KEPT_GROUPS.append(distributed.group.WORLD)
    try:
        parallel = nn.parallel.DistributedDataParallel(module)
        state = hook.PowerSGDState(None, matrix_approximation_rank=4, start_powerSGD_iter=2, min_compression_rate=1)
        parallel.register_comm_hook(state, hook.powerSGD_hook)
        for _ in range(3):
            sizes.clear()
            parallel(torch.ones(2, 1, 8, 8)).sum().backward()
    finally:
        distributed.destroy_process_group()
    return sum(sizes)


def test_power_sgd_sends_the_bytes_of_pytorchs_hook(scenario, tmp_path, monkeypatch):
    summary = psgdsim.run(scenario | {"codec": POWER_SGD}, out=tmp_path / "run").summary
    assert summary["bytes"]["payload_total"] == 2 * bytes_of_the_hook(resnet(), tmp_path, monkeypatch)
    assert not any("power_sgd" in line for line in summary.get("remarks", ()))


def test_muon_steps_as_in_pytorch_and_leaves_embeddings_to_adam():
    torch.manual_seed(0)
    module = nn.ModuleDict(
        {"wte": nn.Embedding(32, 16), "up": nn.Linear(16, 64, False), "down": nn.Linear(64, 16, False)}
    )
    before = {name: each.detach().numpy().copy() for name, each in module.named_parameters()}
    for each in module.parameters():
        each.grad = torch.randn_like(each)
    gradient = {name: each.grad.numpy().copy() for name, each in module.named_parameters()}
    transform = muon().for_layout(layout(module))
    directions, _ = jax.jit(transform.update)(gradient, transform.init(before), before)
    torch.optim.Muon([module.up.weight, module.down.weight], lr=0.02, weight_decay=0).step()
    torch.optim.AdamW([module.wte.weight], lr=0.001, weight_decay=0).step()
    for name, each in module.named_parameters():
        expected = each.detach().numpy() - before[name]  # PyTorch iterates in bfloat16
        assert np.linalg.norm(0.02 * directions[name] - expected) < 0.04 * np.linalg.norm(expected), name


def test_a_run_steps_by_the_layout_of_its_module(scenario):
    task = build(from_dict(scenario | {"optimizer": {"kind": "muon", "learning_rate": 1.0}})).task
    state = task.init.function(0, None)
    gradient = jax.tree.map(lambda leaf: np.random.default_rng(0).normal(size=leaf.shape).astype("f"), state.params)
    step = task.apply.function(state, gradient).params["1.main.3.weight"] - state.params["1.main.3.weight"]
    assert np.linalg.svdvals(step.reshape(32, -1)) == pytest.approx(np.ones(32), abs=0.35)


@register_model("equinox_of_a_layout_test")
def equinox_model():
    """Classify digits with a convolution."""
    import equinox

    def make(_shape, outputs, key):
        layers = equinox.nn.Conv2d(1, 6, 3, key=key), equinox.nn.Linear(216, outputs, key=key)
        steps = equinox.nn.Lambda(lambda image: image[None]), layers[0], equinox.nn.Lambda(jax.numpy.ravel), layers[1]
        return equinox.nn.Sequential(steps)

    return from_equinox(make)


def test_equinox_has_its_outputs_first_also_in_adapters(tiny):
    pytest.importorskip("equinox")
    model = {"kind": "equinox_of_a_layout_test", "lora": {"rank": 2, "targets": ["weight"]}}
    task = build(from_dict(tiny | {"model": model})).task
    shapes = {name.removeprefix("params/layers/"): leaf.shape for name, leaf in task.backward.shapes.items()}
    factors = [[shapes[f"{layer}/weight/lora_{side}"] for side in "ab"] for layer in (1, 3)]
    assert factors == [[(6, 2), (2, 9)], [(10, 2), (2, 216)]]
    assert {task.model.layout.axis(name) for name in [*task.backward.shapes, "params/layers/1/weight"]} == {0}
