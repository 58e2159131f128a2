"""PyTorch's optimizers and schedulers, translated, against their own steps."""

from __future__ import annotations

import dataclasses

import jax
import numpy as np
import pytest

from psgdsim.base.libraries import torch_versions
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.core.optimizers import cosine, linear_decay
from psgdsim.core.optimizers.pytorch import translate_optimizer
from psgdsim.scenario.experiment import build
from psgdsim.scenario.load import from_dict

torch = pytest.importorskip("torch")
optim, schedulers = torch.optim, torch.optim.lr_scheduler

STEPS = 9
SHAPES = {"body.weight": (4, 3), "body.bias": (4,), "head.weight": (2, 4), "head.bias": (2,)}


def arrays(seed):
    generator = np.random.default_rng(seed)
    return {name: np.float32(generator.normal(size=shape)) for name, shape in SHAPES.items()}


def tensors():
    return {name: torch.tensor(array, requires_grad=True) for name, array in arrays(0).items()}


def translate(make, schedule=None):
    params = tensors()
    optimizer = make(params)
    return translate_optimizer(
        optimizer, schedule and schedule(optimizer), {id(each): name for name, each in params.items()}
    )


def whole(kind, **keys):
    return lambda params: kind(params.values(), **keys)


def grouped(kind, **own):
    """Return an optimizer of two groups, which lacks `body.bias`."""
    return lambda params: kind(
        [{"params": [params["body.weight"]]}, {"params": [params["head.weight"], params["head.bias"]], **own}],
        lr=0.01,
        weight_decay=0.1,
    )


@pytest.fixture
def assert_equal(tiny):
    def check(make, schedule=None):
        params = tensors()
        optimizer = make(params)
        scheduler = schedule and schedule(optimizer)
        task = dataclasses.replace(build(from_dict(tiny)).task, optimizer=translate(make, schedule))
        state = task.start.function(arrays(0))
        for step in range(1, STEPS + 1):
            for name, gradient in arrays(step).items():
                params[name].grad = torch.tensor(gradient)
            optimizer.step()
            if scheduler:
                scheduler.step()
            state = task.apply.function(state, arrays(step))
        for name, found in state.params.items():
            np.testing.assert_allclose(found, params[name].detach(), rtol=0, atol=3e-6)

    return check


@pytest.mark.parametrize(
    "make",
    [
        whole(optim.SGD, lr=0.1),
        whole(optim.SGD, lr=0.0),
        whole(optim.SGD, lr=0.1, momentum=0.8, nesterov=True, weight_decay=0.1),
        whole(optim.Adam, lr=torch.tensor(0.01), betas=(0.5, 0.9), weight_decay=0.1),
        pytest.param(
            whole(optim.Adam, weight_decay=0.1, decoupled_weight_decay=True),
            marks=pytest.mark.skipif(
                torch_versions.is_before((2, 7)), reason="the Adam of PyTorch 2.6 lacks this option"
            ),
        ),
        whole(optim.AdamW),
        whole(optim.RMSprop, centered=True, momentum=0.5),
        whole(optim.Adagrad, lr_decay=0.3, initial_accumulator_value=0.2),
        whole(optim.Adadelta, rho=0.5),
        grouped(optim.SGD, lr=0.1, momentum=0.9),
        grouped(optim.AdamW, lr=0.03, weight_decay=0.0, betas=(0.5, 0.7)),
        grouped(optim.Adagrad, lr=0.0),
    ],
)
def test_an_optimizer_makes_pytorchs_steps(assert_equal, make):
    assert_equal(make)


@pytest.mark.parametrize("make", [whole(optim.AdamW, lr=0.01), grouped(optim.SGD, lr=0.1)])
@pytest.mark.parametrize(
    "schedule",
    [
        lambda opt: schedulers.CosineAnnealingLR(opt, 6, eta_min=0.005),
        lambda opt: schedulers.OneCycleLR(opt, 0.05, STEPS, cycle_momentum=False),
        lambda opt: schedulers.LambdaLR(opt, [lambda n: n % 3, lambda n: n % 2][: len(opt.param_groups)]),
        lambda opt: schedulers.SequentialLR(opt, [schedulers.LinearLR(opt), schedulers.StepLR(opt, 2)], [3]),
    ],
)
@pytest.mark.filterwarnings("ignore:The epoch parameter")  # from the SequentialLR of older releases
def test_a_scheduler_gives_each_group_its_rates(assert_equal, make, schedule):
    assert_equal(make, schedule)


def test_a_schedule_has_no_end_and_takes_steps_in_any_order():
    factor = translate(whole(optim.SGD), lambda opt: schedulers.LambdaLR(opt, lambda n: n + 1)).schedule.factor
    np.testing.assert_allclose(jax.vmap(factor)(np.array([3000, 1, 7])), [3000, 1, 7], rtol=1e-6)


def test_a_scheduler_that_ends_has_no_later_rates():
    schedule = translate(whole(optim.SGD), lambda opt: schedulers.LambdaLR(opt, lambda n: [1, 2, 3][n])).schedule
    schedule.check_length(3)
    with pytest.raises(ValueError, match="LambdaLR ends after step 3"):
        schedule.check_length(4)


class SGD(optim.SGD):
    pass


class Decaying(schedulers.StepLR):
    def step(self):
        super().step()
        self.optimizer.param_groups[0]["weight_decay"] += 0.1


def used(params):
    optimizer = optim.Adam(params.values())
    params["head.bias"].grad = torch.ones(2)
    optimizer.step()
    return optimizer


@pytest.mark.parametrize(
    ("make", "schedule", "message"),
    [
        (whole(optim.NAdam), None, r"SGD, Adam, .* got torch\.optim.*NAdam"),
        (whole(optim.Adafactor), None, "Adafactor"),
        (whole(SGD), None, "no subclass; got .*test_translated_optimizers.SGD"),
        (whole(optim.Adam, amsgrad=True), None, "amsgrad=True"),
        (grouped(optim.SGD, maximize=True), None, "maximize=True"),
        (whole(optim.SGD, momentum=0.9, dampening=0.5), None, "dampening=0.5"),
        (used, None, "a new optimizer"),
        (lambda _: optim.SGD(tensors().values()), None, r"another tensor, of shape \[4, 3\]"),
        (whole(optim.SGD), schedulers.ReduceLROnPlateau, "ReduceLROnPlateau, which follows a metric"),
        (whole(optim.Adam), lambda opt: schedulers.OneCycleLR(opt, 0.1, 9), "write cycle_momentum=False"),
        (whole(optim.SGD), lambda opt: Decaying(opt, 2), "Decaying: .* also sets weight_decay"),
        (whole(optim.SGD), lambda _: schedulers.StepLR(optim.SGD(tensors().values()), 2), "optimizer beside it"),
    ],
)
def test_untranslatable_optimizer_or_scheduler_is_refused_by_name(make, schedule, message):
    with pytest.raises(ValueError, match=message):
        translate(make, schedule)


@pytest.mark.parametrize("warmup_steps", [0, 1, 4])
@pytest.mark.parametrize(("ours", "name"), [(cosine, "cosine"), (linear_decay, "linear")])
def test_a_warmup_from_zero_is_that_of_transformers(ours, name, warmup_steps):
    theirs = getattr(pytest.importorskip("transformers.optimization"), f"get_{name}_schedule_with_warmup")
    optimizer = optim.SGD(tensors().values(), lr=1.0)
    scheduler, factor = theirs(optimizer, warmup_steps, 12), ours(12, warmup_steps, warmup_from_zero=True).factor
    for step in range(1, 14):
        assert float(factor(step)) == pytest.approx(scheduler.get_last_lr()[0], abs=1e-6)
        optimizer.step()
        scheduler.step()


def test_using_an_optimizer_does_not_change_the_hash_of_its_class():
    class Own(torch.optim.SGD):
        def step(self):
            return "first"

    class Derived(Own):
        pass

    before = content_digest(Derived)
    for kind in (Derived, Own):
        kind([torch.zeros(1)], lr=1.0)
        assert content_digest(Derived) == before
    Own.step = lambda _self: "second"
    assert content_digest(Derived) != before
