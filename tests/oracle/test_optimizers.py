"""Optimizers against loops in numpy, float64, that follow their papers' algorithms."""

from __future__ import annotations

import jax
import numpy as np
import pytest

import psgdsim
from psgdsim.base.arrays import trees
from psgdsim.base.errors import ScenarioError
from psgdsim.cli.verify.checks import compare
from psgdsim.core import optimizers
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

RATE, DECAY, STEPS = 0.01, 0.1, 6

# Each rule takes an array w, its gradient g, the step t and the array's memory s, and returns the next w.


def rms(values):
    return np.sqrt(np.mean(values**2))


def adam(g, t, s, b1, b2, eps):
    s["m"] = b1 * s.get("m", 0) + (1 - b1) * g
    s["v"] = b2 * s.get("v", 0) + (1 - b2) * g**2
    return s["m"] / (1 - b1**t) / (np.sqrt(s["v"] / (1 - b2**t)) + eps)


def lion(w, g, t, s):
    c = 0.9 * s.get("m", 0) + 0.1 * g
    s["m"] = 0.99 * s.get("m", 0) + 0.01 * g
    return w - RATE * (np.sign(c) + DECAY * w)


def lamb(w, g, t, s):
    r = adam(g, t, s, 0.9, 0.999, 1e-6) + DECAY * w
    return w - RATE * (rms(w) / rms(r) or 1) * r


def adafactor(w, g, t, s):
    # Sums over rows and columns are linear, so they may be taken of the running mean.
    v = s["v"] = (1 - t**-0.8) * s.get("v", 0) + t**-0.8 * (g**2 + 1e-30)
    u = g / np.sqrt(np.outer(v.sum(axis=1), v.sum(axis=0)) / v.sum() if w.ndim == 2 else v)
    return w - RATE * (max(1e-3, rms(w)) * u / max(1, rms(u)) + DECAY * w)


def muon(w, g, t, s):
    if w.ndim == 1:
        return w - 1e-3 * (adam(g, t, s, 0.9, 0.95, 1e-10) + DECAY * w)
    s["m"] = 0.95 * s.get("m", 0) + g
    left, values, right = np.linalg.svd(g + 0.95 * s["m"], full_matrices=False)
    values /= np.linalg.norm(values)
    for _ in range(5):
        values = 3.4445 * values - 4.7750 * values**3 + 2.0315 * values**5
    return w - RATE * (max(1, w.shape[1] / w.shape[0]) ** 0.5 * (left * values) @ right + DECAY * w)


def schedule_free_sgd(y, g, t, s):
    rate = RATE * min(1, t / 3)
    s["z"] = s.get("z", y) - rate * (g + DECAY * y)
    s["sum"] = s.get("sum", 0) + rate**2
    c = rate**2 / s["sum"]
    s["x"] = (1 - c) * s.get("x", y) + c * s["z"]
    return 0.9 * s["x"] + 0.1 * s["z"]


def schedule_free(y, g, t, s):
    return schedule_free_sgd(y, adam(g, t, s, 0, 0.999, 1e-8), t, s)


class Loop:
    """Trains the model of a scenario by a rule, on some of the blocks."""

    def __init__(self, scenario, rule, blocks):
        self.task, self.rule, self.blocks = build(from_dict(scenario)).task, rule, blocks
        params = self.task.init.function(0, None).params
        self.tree = jax.tree.structure(params)
        self.w = {name: np.float64(leaf) for name, leaf in trees.named_leaves(params)}
        self.s = {name: {} for name in self.w}

    def step(self, t):
        ids = np.concatenate([self.task.blocks(3).ids(t, block) for block in self.blocks])
        _, [gradient] = self.task.gradients.function([self.tree.unflatten(map(np.float32, self.w.values()))], [ids])
        self.w = {k: self.rule(self.w[k], np.float64(g), t, self.s[k]) for k, g in trees.named_leaves(gradient)}


def scenario_of(tiny, optimizer, **changes):
    settings = {"learning_rate": RATE, "weight_decay": DECAY, **optimizer}
    return {**tiny, "optimizer": settings, "max_steps": STEPS, **changes}


def distance(scenario, expected, folder):
    params = psgdsim.run(scenario, out=folder).params
    return max(np.abs(params[name] - array).max() for name, array in expected.items())


FREE = {"kind": "schedule_free", "warmup_steps": 3}
RULES = {
    lion: ({"kind": "lion"}, "arXiv 2302.06675"),
    lamb: ({"kind": "lamb"}, "arXiv 1904.00962"),
    adafactor: ({"kind": "adafactor", "min_side": 8}, "arXiv 1804.04235"),
    muon: ({"kind": "muon"}, "Jordan et al. 2024, by singular values"),
    schedule_free: (FREE, "arXiv 2405.15682, at x"),
    schedule_free_sgd: ({**FREE, "base": "sgd"}, "arXiv 2405.15682, at x"),
}


@pytest.mark.parametrize("rule", RULES)
def test_a_run_ends_where_the_loop_does(rule, tiny, tmp_path, row):
    optimizer, source = RULES[rule]
    scenario = scenario_of(tiny, optimizer)
    loop = Loop(scenario, rule, range(3))
    for t in range(1, STEPS + 1):
        loop.step(t)
    expected = {name: loop.s[name].get("x", w) for name, w in loop.w.items()}
    row(compare(f"{rule.__name__}: largest difference", 0, distance(scenario, expected, tmp_path), source, 1e-5))


def test_muon_inside_diloco(tiny, tmp_path, row):
    scenario = scenario_of(tiny, {"kind": "muon"}, strategy={"kind": "diloco", "period": 3})
    loops = [Loop(scenario, muon, [block]) for block in range(3)]
    theta, b = dict(loops[0].w), {}
    for first in (1, 4):
        for loop in loops:
            loop.w = dict(theta)
            for t in range(first, first + 3):
                loop.step(t)
        for name, before in theta.items():
            delta = before - np.mean([loop.w[name] for loop in loops], axis=0)
            b[name] = 0.9 * b.get(name, 0) + delta
            theta[name] = before - 0.7 * (delta + 0.9 * b[name])
    row(compare("MuLoCo: largest difference", 0, distance(scenario, theta, tmp_path), "DiLoCo around Muon", 1e-5))


def test_other_strategies_report_the_same_average(tiny, tmp_path):
    scenario = scenario_of(tiny, {**FREE, "base": "sgd"})
    expected = psgdsim.run(scenario, out=tmp_path / "ring").params
    scenario["strategy"] = {"kind": "gradient_coding", "stragglers": 0}
    assert distance(scenario, expected, tmp_path / "coded") < 1e-6


@pytest.mark.parametrize(
    ("optimizer", "strategy", "error"),
    [
        (FREE, {"kind": "local_sgd"}, "evaluated at an average in its state: expected a strategy that reports it"),
        ({"kind": "lamb"}, {"kind": "parameter_server", "servers": 2}, "whole arrays: expected one server; got 2"),
        ({"kind": "muon", "adam_for": ["layer.0.weight"]}, {"kind": "all_reduce"}, "did you mean 'layers.0.weight'"),
    ],
)
def test_incompatible_optimizer_and_strategy_are_refused(optimizer, strategy, error, tiny):
    with pytest.raises(ScenarioError, match=error):
        build(from_dict(scenario_of(tiny, optimizer, strategy=strategy)))


def test_muon_leaves_embeddings_to_adam_and_takes_windows_as_inputs():
    g = np.random.default_rng(0).standard_normal((3, 2, 8)).astype(np.float32)
    gradient, transform = {"tokens": g[0], "window": g}, optimizers.muon(learning_rate=RATE).transform()
    moves, _ = jax.jit(lambda g: transform.update(g, transform.init(g), g))(gradient)
    np.testing.assert_allclose(RATE * np.asarray(moves["tokens"]), -1e-3 * np.sign(g[0]), rtol=1e-4)
    expected = muon(np.zeros((6, 8)), g.reshape(6, 8), 1, {})
    np.testing.assert_allclose(RATE * np.asarray(moves["window"]).reshape(6, 8), expected, atol=1e-6)
