"""The event-driven engine gives the bits of `execution: exact`; what differs between two outcomes is found."""

from __future__ import annotations

import copy
import functools
import math
from collections.abc import Callable, Sequence
from typing import Any

import jax
import pytest

from psgdsim.cli.verify.checks import VerifyResult
from psgdsim.cli.verify.execution import (
    compare_outcomes,
    small_scenario,
    with_execution,
)
from psgdsim.core.trace import Outcome
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim.run import pays_off
from psgdsim.testing.training import run_scenario

STRATEGIES: dict[str, dict[str, Any]] = {
    "ring": {"kind": "all_reduce", "algorithm": "ring"},
    "tree": {"kind": "all_reduce", "algorithm": "tree"},
    "broadcast_redundant": {"kind": "all_reduce", "algorithm": "broadcast", "redundancy": 2},
    "parameter_server": {"kind": "parameter_server", "sync": "bsp"},
    "parameter_server_async": {"kind": "parameter_server", "sync": "async"},
}
CODECS: dict[str, dict[str, Any]] = {
    "identity": {"kind": "identity"},
    "top_k": {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.25}},
}


def experiment_of(strategy: str, codec: str = "identity", **changes: Any) -> Experiment:
    """Build a small experiment."""
    return build(from_dict(small_scenario(strategy=STRATEGIES[strategy], codec=CODECS[codec], **changes)))


def wrong(checks: Sequence[VerifyResult]) -> list[VerifyResult]:
    """Return the checks that fail, of some."""
    assert checks
    return [check for check in checks if not check.is_right]


@pytest.mark.parametrize("strategy", ["ring", "tree", "broadcast_redundant", "parameter_server_async"])
def test_the_event_driven_engine_has_the_bits_of_exact(strategy: str) -> None:
    experiment = experiment_of(strategy, "top_k" if strategy.startswith("broadcast") else "identity")
    exact, default = (run_scenario(with_execution(experiment, kind)) for kind in ("exact", "batched"))
    assert [report.digest for report in default.reports] == [report.digest for report in exact.reports]
    assert default.time == exact.time


@functools.cache
def short_outcome() -> Outcome:
    """Return the outcome of a short run."""
    return run_scenario(experiment_of("parameter_server", execution="exact", max_steps=4))


def later(outcome: Outcome) -> None:
    outcome.time += 1e-9


def heavier(outcome: Outcome) -> None:
    outcome.reports[1].payload_nbytes += 1


def staler(outcome: Outcome) -> None:
    outcome.reports[2].rows[3]["staleness"] += 1


def lossier(outcome: Outcome) -> None:
    outcome.reports[0].rows[-1]["loss"] *= 1 + 3e-4


def other(outcome: Outcome) -> None:
    outcome.models = jax.tree.map(lambda leaf: leaf + 1e-4, outcome.models)


def no_number(outcome: Outcome) -> None:
    outcome.models = jax.tree.map(lambda leaf: leaf * math.nan, outcome.models)


@pytest.mark.parametrize(
    ("change", "what"),
    [
        (later, "times, bytes, staleness"),
        (heavier, "times, bytes, staleness"),
        (staler, "times, bytes, staleness"),
        (lossier, "losses"),
        (other, "parameters"),
        (no_number, "parameters"),
    ],
)
def test_a_difference_between_executions_is_found(change: Callable[[Outcome], None], what: str) -> None:
    exact = short_outcome()
    changed = copy.deepcopy(exact)
    change(changed)
    assert wrong(list(compare_outcomes("x", exact, copy.deepcopy(exact)))) == []
    assert [check.name for check in wrong(list(compare_outcomes("x", exact, changed)))] == [f"x: {what}"]


@pytest.mark.parametrize(("num_ranks", "num_gradients"), [(8, 1001), (33, 33), (8, math.inf)])
def test_long_runs_and_those_of_many_ranks_are_compiled_as_a_whole(num_ranks: int, num_gradients: float) -> None:
    assert pays_off(num_ranks, num_gradients)


@pytest.mark.parametrize(("num_ranks", "num_gradients"), [(8, 1000), (32, 32)])
def test_vectorizing_does_not_pay_off_for_short_runs_of_few_ranks(num_ranks: int, num_gradients: float) -> None:
    assert not pays_off(num_ranks, num_gradients)


def test_vectorizing_pays_off_for_short_runs_with_many_large_replicas():
    assert [pays_off(num_ranks, 10, 10**7) for num_ranks in (2, 16)] == [False, True]
