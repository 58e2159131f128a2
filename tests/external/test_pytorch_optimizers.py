"""Optimizers and schedules against `torch.optim`."""

from __future__ import annotations

import jax
import numpy as np
import pytest

from psgdsim.base.arrays.layout import Layout
from psgdsim.core.optimizers import optimizers
from psgdsim.scenario import from_dict
from psgdsim.scenario.spec import read_spec

torch = pytest.importorskip("torch")

STEPS = 8
SHAPES = {"body.weight": (4, 3), "body.bias": (4,), "head.weight": (2, 4), "head.bias": (2,)}
DECAY = {"weight_decay": 0.1}


def arrays(seed):
    """Return values of very different sizes; the place of epsilon matters for the small ones."""
    generator = np.random.default_rng(seed)
    scales = {name: np.logspace(0, -9 * bool(seed), shape[-1]) for name, shape in SHAPES.items()}
    return {name: np.float32(scales[name] * generator.normal(size=shape)) for name, shape in SHAPES.items()}


def ours(spec):
    optimizer, params = read_spec(optimizers, spec).build(), arrays(0)
    transform = optimizer.for_layout(Layout())
    state, update = transform.init(params), jax.jit(transform.update)
    for step in range(1, STEPS + 1):
        directions, state = update(arrays(step), state, params)
        rate = optimizer.learning_rate * (optimizer.schedule.factor(step) if optimizer.schedule else 1)
        params = {name: params[name] + rate * directions[name] for name in params}
    return params


def assert_equal(spec, make, schedule=None):
    params = {name: torch.tensor(array, requires_grad=True) for name, array in arrays(0).items()}
    optimizer = make(params)
    scheduler = schedule and schedule(optimizer)
    for step in range(1, STEPS + 1):
        for name, gradient in arrays(step).items():
            params[name].grad = torch.tensor(gradient)
        if "clip_norm" in spec:
            torch.nn.utils.clip_grad_norm_(params.values(), spec["clip_norm"])
        optimizer.step()
        if scheduler:
            scheduler.step()
    for name, found in ours(spec).items():
        np.testing.assert_allclose(found, params[name].detach(), rtol=0, atol=2e-6)


@pytest.mark.parametrize(
    ("name", "keys"),
    [
        ("RMSprop", {}),
        ("RMSprop", {"alpha": 0.9, "eps": 1e-3, "momentum": 0.8, "centered": True, **DECAY}),
        ("Adagrad", {}),
        ("Adagrad", {"initial_accumulator_value": 0.1, "eps": 1e-2, **DECAY}),
        ("Adadelta", {}),
        ("Adadelta", {"rho": 0.5, "eps": 1e-3, **DECAY}),
        ("Adam", {}),
        ("Adam", DECAY),
    ],
)
def test_keys_and_defaults_are_pytorchs(name, keys):
    assert_equal({"kind": name.lower(), **keys}, lambda params: getattr(torch.optim, name)(params.values(), **keys))


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("SGD", {"lr": 0.1, "momentum": 0.9, "nesterov": True, **DECAY}),
        ("SGD", {"lr": 0.1, "momentum": 0, "dampening": 0}),
        ("AdamW", {"lr": 0.01, "betas": (0.8, 0.95), "eps": 1e-6, "amsgrad": False, **DECAY}),
    ],
)
def test_a_scenario_takes_pytorchs_own_arguments(name, arguments, tiny):
    spec = from_dict(tiny | {"optimizer": {"kind": name, **arguments}}).optimizer.document()
    spec = {key: value for key, value in spec.items() if value is not None}
    assert_equal(spec, lambda params: getattr(torch.optim, name)(params.values(), **arguments))


@pytest.mark.parametrize("name", ["SGD", "Adam", "AdamW", "RMSprop", "Adagrad", "Adadelta"])
def test_groups_are_pytorchs_parameter_groups(name):
    groups = [
        {"params": "vectors", "weight_decay": 0},
        {"params": ["head"], "learning_rate": 0.03, "weight_decay": 0.3},
    ]
    own = {
        "body.weight": {},
        "body.bias": {"weight_decay": 0},
        "head.weight": {"lr": 0.03, "weight_decay": 0.3},
        "head.bias": {"lr": 0.03, "weight_decay": 0},
    }
    assert_equal(
        {"kind": name.lower(), "learning_rate": 0.01, "groups": groups, "clip_norm": 1.0, **DECAY},
        lambda params: getattr(torch.optim, name)([{"params": [params[n]], **own[n]} for n in own], lr=0.01, **DECAY),
    )


@pytest.mark.parametrize("final", [0.0, 0.25])
def test_linear_decay_is_linear_lr(final):
    schedule = {"kind": "linear_decay", "total_steps": 5, "final_factor": final}
    assert_equal(
        {"kind": "sgd", "learning_rate": 0.1, "schedule": schedule},
        lambda params: torch.optim.SGD(params.values(), 0.1),
        lambda optimizer: torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, final, 5),
    )


def test_adagrads_lr_decay_is_a_schedule():
    spec = {"kind": "adagrad", "schedule": {"kind": "inverse_time", "half_life": 4}}
    assert_equal(spec, lambda params: torch.optim.Adagrad(params.values(), lr_decay=0.25))
