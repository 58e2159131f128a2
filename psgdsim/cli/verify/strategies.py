"""Checks of the strategies' results and of coded step times against closed forms."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.cli.verify.checks import VerifyResult, compare
from psgdsim.cli.verify.servers import OrderStatistic, four_sigma
from psgdsim.core.compute_times import ComputeTime
from psgdsim.data.base import Partition
from psgdsim.models.base import Model
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim.run import run_timed
from psgdsim.strategies.coded.codes.registry import CodeName
from psgdsim.strategies.delay_compensation import constant
from psgdsim.testing.schedules import Spec, tiny_scenario
from psgdsim.testing.training import APART, run_ranks, run_scenario

TANDON: Final = "arXiv 1612.03301"
FLOAT32_TOLERANCE: Final = 1e-6
"""The tolerance between two computations of about 30 steps on weights near 1; each step rounds by 2^-24."""


def _tiny_experiment(strategy: Spec, world_size: int, **changes: Any) -> Experiment:
    return build(from_dict({**tiny_scenario(strategy, world_size), **changes}))


def coded_steps() -> Iterator[VerifyResult]:
    """Check coded step times: (s + 1) c + H_n - H_s, or (s + 1) (c + H_n - H_s) if the tail scales with the load."""
    n, c, steps = 20, 0.1, 100
    law = OrderStatistic(4, 6)
    got = _step_time("cyclic_repetition", 6, 2, 3 * steps, lambda load, tail: load * tail)
    yield compare("n=6 s=2, Exp(1) per block [s]", 3 * law.mean, got, TANDON, four_sigma(law.variation, 3 * steps))
    for s in (0, 3):
        law = OrderStatistic(n - s, n)
        tolerance = four_sigma(law.variation, steps)
        got = _step_time("fractional_repetition", n, s, steps, lambda load, tail: c * load + tail)
        yield compare(f"coded n=20 s={s}, tail beside the load [s]", (s + 1) * c + law.mean, got, TANDON, tolerance)
        got = _step_time("fractional_repetition", n, s, steps, lambda load, tail: load * (c + tail))
        yield compare(f"coded n=20 s={s}, tail of the load [s]", (s + 1) * (c + law.mean), got, TANDON, tolerance)


def _step_time(code: CodeName, n: int, s: int, steps: int, seconds: Any) -> float:
    """Return the mean time of a coded step [s]; `seconds(load, draw from Exp(1))` gives the compute time [s]."""
    strategy = {"kind": "gradient_coding", "stragglers": s, "code": code}
    compute = ComputeTime(lambda _rank, stream: lambda _now, load: seconds(load, float(stream.exponential())), math.nan)
    experiment = replace(_tiny_experiment(strategy, n, max_steps=steps, batch_size=1), compute=compute)
    return run_timed(experiment).time / steps


def delay_compensation() -> Iterator[VerifyResult]:
    """Check that DC-ASGD equals sequential SGD on a w^2 / 2: lambda = a / g^2 makes the outer product the Hessian."""
    stream, a, eta = rng.stream(1, "verify delays"), 0.7, np.float64(0.1)
    models = [np.float64(3.0)]
    for _ in range(60):
        read = models[int(stream.integers(max(0, len(models) - 8), len(models)))]
        gradient, _ = constant(a / (a * read) ** 2).correct(a * read, models[-1], read, ())
        models.append(models[-1] - eta * gradient)
    expected = 3.0 * (1 - float(eta) * a) ** 60
    yield compare("DC-ASGD with lambda = a/g^2, w after 60 steps", expected, float(models[-1]), "arXiv 1609.08326")


def stability() -> Iterator[VerifyResult]:
    """Check that on w^2 / 2 with tau = N - 1, w shrinks up to eta = 2 sin(pi / (2 (2 tau + 1))) and grows beyond."""
    for n in (2, 4):
        limit = 2 * math.sin(math.pi / (2 * (2 * n - 1)))
        ends = [_final_distance(n, factor * limit) for factor in (0.95, 1.05)]
        words = ["grows" if size > 1 else "shrinks" for size in ends]
        name = f"async N={n}, 5 % below and above eta={limit:.4f}"
        yield VerifyResult(name, "shrinks, grows", ", ".join(words), "w <- w - eta w(t - tau)")


def _final_distance(n: int, rate: float) -> float:
    """Return a parameter's distance from its optimum after 300 steps, starting at distance 1."""
    scenario = {
        **tiny_scenario({"kind": "parameter_server", "sync": "async"}, n),
        "model": {"kind": "quadratic"},
        "optimizer": {"kind": "sgd", "learning_rate": rate},
        "max_steps": 300,
    }
    return abs(float(run_scenario(scenario).models[0]["weight"][0]))


# --- local SGD ----------------------------------------------------------------------------------------------------


def local_sgd() -> Iterator[VerifyResult]:
    """Check that local steps change nothing with equal Hessians, and move the fixed point with different ones."""
    sync = run_scenario({**tiny_scenario("all_reduce", 4), "max_steps": 30}).models[0]["weight"]
    for period in (1, 5, 10):
        local = {"kind": "local_sgd", "period": period}
        weight = run_scenario({**tiny_scenario(local, 4), "max_steps": 30}).models[0]["weight"]
        far = float(np.abs(weight - sync).max())
        yield compare(f"local_sgd H={period} - all_reduce, one bowl", 0.0, far, "arXiv 1805.09767", FLOAT32_TOLERANCE)
    for period, point, rate in ((1, -0.6, 0.75), (10, -0.208252, 0.177363), (100, -1.33e-5, None)):
        ends = [_train_two_quadratics(period, rounds) for rounds in (2, 3, max(3, 120 // period))]
        source = "sum (1 - q) c / sum (1 - q)"
        yield compare(f"local_sgd H={period}, two bowls", point, ends[-1], source, 2e-6 / abs(point))
        if rate is not None:
            got = (ends[1] - point) / (ends[0] - point)
            yield compare(f"local_sgd H={period}, two bowls, contraction", rate, got, "mean of (1 - eta a)^H", 1e-4)


def _train_two_quadratics(period: int, rounds: int) -> float:
    """Return the model of two workers on (x - 1)^2 / 2 and 4 (x + 1)^2 / 2 after `rounds` rounds, starting at 1."""
    strategy = {"kind": "local_sgd", "period": period}
    experiment = _tiny_experiment(strategy, 2, max_steps=period * rounds)
    task = replace(experiment.task, model=_two_quadratics(), partition=Partition(_split_round_robin))
    return float(run_scenario(replace(experiment, task=task)).models[0]["weight"][0])


def _two_quadratics() -> Model:
    def apply(params: Any, ids: jax.Array) -> Any:
        is_odd = ids % 2 == 1
        return 0.5 * jnp.where(is_odd, 4.0, 1.0) * (params["weight"][0] - jnp.where(is_odd, -1.0, 1.0)) ** 2

    def init(_key: Any, _shape: tuple[int, ...], _num_outputs: int) -> Any:
        return {"weight": jnp.ones(1)}

    return Model(init, apply, loss=lambda outputs, _targets: outputs)


def _split_round_robin(targets: np.ndarray, num: int, _stream: np.random.Generator) -> list[np.ndarray]:
    return [np.arange(block, len(targets), num, dtype=np.int32) for block in range(num)]


def stationary_variance() -> Iterator[VerifyResult]:
    """Check the stationary variance of synchronous SGD around the optimum: eta sigma^2 / (N a (2 - eta a))."""
    dim = 8_000
    for n, expected in ((8, 0.0138889), (16, 0.00694444)):
        scenario = {
            **tiny_scenario("all_reduce", n),
            "model": {"kind": "quadratic", "dim": dim, "noise": 1.0, "start": 0.0},
            "data": {"kind": "none", "num_samples": 1024},  # enough that no sample is drawn twice
            "batch_size": 1,
            "optimizer": {"kind": "sgd", "learning_rate": 0.2},
            "max_steps": 60,
        }
        got = float(np.mean(run_scenario(scenario).models[0]["weight"] ** 2))
        # Each coordinate is an independent normal sample, whose square has a coefficient of variation of sqrt(2).
        name = f"all_reduce N={n}, variance around the optimum"
        yield compare(name, expected, got, "eta s^2 / (N a (2 - eta a))", four_sigma(math.sqrt(2), dim))


# --- gossip -------------------------------------------------------------------------------------------------------


def gossip() -> Iterator[VerifyResult]:
    """Check that pure mixing reaches consensus: at the rate of the second eigenvalue (d_psgd), or exactly (sgp)."""
    # The other eigenmodes have decayed by the first of the two compared steps.
    for n, expected, first in ((8, 0.80474, 12), (16, 0.94925, 60)):
        early, late = (_consensus_distance(_run_mixing("d_psgd", n, steps)[0]) for steps in (first, first + 4))
        yield compare(f"d_psgd ring N={n}, distance per step", expected, (late / early) ** 0.25, "lambda_2", 2e-4)
    for n in (2, 8, 16):
        steps = n.bit_length() - 1
        start, _ = _run_mixing("all_reduce", n, 1)
        models, weights = _run_mixing("sgp", n, steps)
        far = float(np.abs(models - start[0]).max() / np.abs(start).max())
        yield compare(f"sgp N={n}, off the mean after {steps} steps", 0.0, far, "arXiv 1811.10792", FLOAT32_TOLERANCE)
        yield compare(f"sgp N={n}, sum of weights", n, sum(weights), "conservation")


def _run_mixing(kind: str, n: int, steps: int) -> tuple[np.ndarray, list[float]]:
    """Return the parameters of ranks that only mix, and the push weights of the last step."""
    models, outcome = run_ranks({**tiny_scenario(kind, n), **APART, "trace": "steps", "max_steps": steps})
    return models, [report.rows[-1].get("push_weight", 1.0) for report in outcome.reports]


def _consensus_distance(models: np.ndarray) -> float:
    return float(np.linalg.norm(models - models.mean(axis=0)))
