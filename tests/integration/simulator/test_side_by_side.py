"""Gradients that are started from several threads: the same bits, and only where that is safe."""

from __future__ import annotations

import threading

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from psgdsim.base.arrays import trees
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.sim.values import parallel
from psgdsim.sim.values.parallel import ThreadDispatcher, max_concurrent_calls

VECTOR = np.ones(1000, np.float32)


@pytest.fixture(autouse=True)
def _three_cores(monkeypatch):
    monkeypatch.setattr(parallel, "core_budget", lambda: 3)


@pytest.fixture
def callers(monkeypatch):
    """Make each result seem unfinished, and collect the threads that gradients are started from."""
    found, start = set(), ThreadDispatcher.__init__

    def recording(self, function):
        start(self, lambda *arguments: (found.add(threading.current_thread()), function(*arguments))[1])

    monkeypatch.setattr(ThreadDispatcher, "__init__", recording)
    monkeypatch.setattr(ThreadDispatcher, "is_busy", True)
    return found


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "local_sgd", "period": 2},
        {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 2},
        {"kind": "parameter_server", "sync": "async"},
    ],
    ids=lambda strategy: strategy["kind"],
)
def test_a_run_has_the_same_bits_and_times(tiny, callers, monkeypatch, strategy):
    model = {"kind": "mlp", "hidden": [250, 200], "dropout": 0.1}
    experiment = build(from_dict(tiny | {"model": model, "strategy": strategy, "max_steps": 4}))
    spread = run_sim(experiment)
    assert len(callers - {threading.current_thread()}) == 3
    monkeypatch.setattr(parallel, "core_budget", lambda: 1)
    alone = run_sim(experiment)
    assert spread.error is alone.error is None
    assert (trees.digest(spread.models), spread.time) == (trees.digest(alone.models), alone.time)


def test_the_memory_limits_the_calls_at_once(monkeypatch):
    looped = jax.jit(lambda vector: jax.lax.map(jnp.sin, vector))
    assert max_concurrent_calls(looped, (VECTOR,)) == 3
    monkeypatch.setattr(parallel, "memory_budget", lambda: 2 * VECTOR.nbytes / parallel.MEMORY_SHARE)
    assert max_concurrent_calls(jnp.sin, (VECTOR,)) == 2
    monkeypatch.setattr(parallel, "memory_budget", lambda: 1)
    assert max_concurrent_calls(jnp.sin, (VECTOR,)) == 1


def test_a_function_that_needs_python_is_not_spread():
    called_back = jax.jit(lambda vector: jax.lax.map(lambda row: jax.pure_callback(np.sin, row, row), vector))
    assert max_concurrent_calls(called_back, (VECTOR,)) == 1
    assert max_concurrent_calls(lambda vector: float(jnp.sum(vector)), (VECTOR,)) == 1


def test_settings_of_the_calling_thread_are_kept(callers):
    with jax.default_matmul_precision("highest"):
        ThreadDispatcher(jnp.sin)(VECTOR)
    assert callers == {threading.current_thread()}
