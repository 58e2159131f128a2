"""Checks that batched execution gives the same parameters, times and bytes as the event-driven engine."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.lazy import jax, np
from psgdsim.cli.verify.checks import VerifyResult
from psgdsim.core.columns import RESERVED_COLUMNS
from psgdsim.core.trace import Outcome
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim import composition, fast_paths
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values.tape.choice import create_tape
from psgdsim.testing.training import run_scenario

TOLERANCE: Final = 1e-5
"""The largest allowed difference of a parameter, relative to the largest parameter in the same array."""

LOSS_TOLERANCE: Final = 1e-4
"""The largest allowed relative difference of a loss."""

CODED_TOLERANCE: Final = 1e-3
"""The tolerance for parameters and losses with a lossy codec, where the last bit can flip a rounding or a selection.

For example, near the midpoint of two bfloat16 values, 0.00749207 rounds to 0.00750732 and 0.00749206 to 0.00747681. A
dozen steps of a small scenario round thousands of numbers, and a few are that close to a midpoint. Which ones depends
on the version of jax.
"""

EXACT_COLUMNS: Final = RESERVED_COLUMNS | {"staleness"}
"""The columns of a step's row that do not depend on array values."""

SOURCE: Final = "execution: exact"

_SCENARIO: Final[dict[str, Any]] = {
    "name": "execution",
    "world_size": 4,
    "batch_size": 8,
    "max_steps": 12,
    "model": {"kind": "mlp", "hidden": [16]},
    "data": {"kind": "synthetic_classification", "num_samples": 200, "num_features": 6, "num_classes": 3},
    "optimizer": {"kind": "adam", "learning_rate": 0.01},
    "topology": {"kind": "star", "bandwidth": "100 Mbit/s", "latency": "50 us"},
    "compute": {"kind": "exponential", "mean": "1 ms"},
    "evaluate": {"every": "5 steps"},
}


STRATEGIES: Final[dict[str, dict[str, Any]]] = {
    "ring": {"kind": "all_reduce", "algorithm": "ring"},
    "synchronous server": {"kind": "parameter_server"},
    "asynchronous server": {"kind": "parameter_server", "sync": "async"},
}


def check_exact_vs_batched() -> Iterator[VerifyResult]:
    """Run a few strategies with exact and batched execution; compare parameters, losses, times, bytes and staleness."""
    for name, strategy in STRATEGIES.items():
        yield from check_executions(name, build(from_dict(small_scenario(strategy=strategy))))


def small_scenario(**changes: Any) -> dict[str, Any]:
    """Return a scenario with a few steps of a small perceptron.

    Args:
        changes: keys to add or override, at least `strategy`.
    """
    return {**_SCENARIO, **changes}


def check_executions(name: str, experiment: Experiment) -> Iterator[VerifyResult]:
    """Run an experiment with each applicable faster engine, and compare the result with exact execution.

    Args:
        name: the label of the checks.
        experiment: the experiment to run.

    Raises:
        PsgdsimError: a run fails.
    """
    tolerance = TOLERANCE if experiment.task.codec.is_identity else CODED_TOLERANCE
    for engine, run in (("vectorized", run_vectorized), ("tape", run_on_tape)):
        if (outcome := run(experiment)) is not None:
            exact = run_scenario(with_execution(experiment, "exact"))
            yield from compare_outcomes(f"{name}, {engine}", exact, outcome, tolerance, rounding=1e-12)


def with_execution(experiment: Experiment, kind: str) -> Experiment:
    """Return a copy of an experiment with another execution mode; both share the compiled kernels.

    Args:
        experiment: the experiment.
        kind: `exact` or `batched`.
    """
    return dataclasses.replace(experiment, scenario=experiment.scenario.model_copy(update={"execution": kind}))


def run_vectorized(experiment: Experiment) -> Outcome | None:
    """Run the vectorized engine, however few workers there are; return None if the engine does not apply.

    Args:
        experiment: the experiment to run.

    Raises:
        PsgdsimError: the run fails.
    """
    batched = _batched_experiment(experiment)
    if not fast_paths.VECTORIZED.applies(batched):
        return None
    try:
        outcome = composition.run_vectorized(batched)
    except EngineNotApplicable:
        return None
    if outcome.error is not None:
        raise outcome.error
    return outcome


def run_on_tape(experiment: Experiment) -> Outcome | None:
    """Run every rank's program on a tape, however short the run is; return None if the tape does not apply.

    Args:
        experiment: the experiment to run.

    Raises:
        PsgdsimError: the run fails.
    """
    batched = _batched_experiment(experiment)
    tape = create_tape(batched)
    if tape is None:
        return None
    outcome = Simulation(batched, values=tape).run()
    if outcome.error is not None:
        raise outcome.error
    return outcome


def _batched_experiment(experiment: Experiment) -> Experiment:
    """Return a copy of an experiment with batched execution and a trace without individual messages."""
    changes = {"execution": "batched", "trace": "steps"}
    return dataclasses.replace(experiment, scenario=experiment.scenario.model_copy(update=changes))


def compare_outcomes(
    name: str, exact: Outcome, batched: Outcome, tolerance: float = TOLERANCE, *, rounding: float = 0.0
) -> Iterator[VerifyResult]:
    """Compare the outcomes of two runs of one experiment.

    Args:
        name: the label of the checks.
        exact: the outcome of exact execution.
        batched: the outcome of batched execution.
        tolerance: the largest allowed difference of a parameter (see `TOLERANCE`); also applies to losses if larger
            than `LOSS_TOLERANCE`.
        rounding: the largest allowed difference of times, relative to the duration of the run. Batching messages
            changes the order in which times are summed.
    """
    pairs = zip(jax.tree.leaves(exact.models), jax.tree.leaves(batched.models), strict=True)
    yield _check_deviation(
        f"{name}: parameters", max(_max_relative_error(expected, got) for expected, got in pairs), tolerance
    )
    difference = _first_difference(exact, batched, rounding)
    yield VerifyResult(f"{name}: times, bytes, staleness", "the same", difference, SOURCE)
    if difference == "the same":  # otherwise the numbers of losses may differ
        losses = zip(_all_losses(exact), _all_losses(batched), strict=True)
        largest = max(_max_relative_error(expected, got) for expected, got in losses)
        yield _check_deviation(f"{name}: losses", largest, max(LOSS_TOLERANCE, tolerance))


def _check_deviation(name: str, deviation: float, tolerance: float) -> VerifyResult:
    return VerifyResult(name, "0", f"{deviation:.3g}", SOURCE, deviation, tolerance)


def _max_relative_error(expected: Any, got: Any) -> float:
    """Return the largest difference between two arrays or numbers, relative to the largest expected magnitude."""
    deviation = float(np.abs(got - expected).max(initial=0.0) / max(1e-30, np.abs(expected).max(initial=0.0)))
    return math.inf if math.isnan(deviation) else deviation


def _all_losses(outcome: Outcome) -> list[float]:
    """Return the losses of every rank's steps, followed by the evaluation losses."""
    steps = [row["loss"] for report in outcome.reports for row in report.rows if "loss" in row]
    return steps + [row[name] for row in outcome.evals for name in ("train_loss", "test_loss")]


def _first_difference(exact: Outcome, batched: Outcome, rounding: float) -> str:
    """Describe the first difference in times, bytes, staleness or evaluations; return "the same" if there is none."""
    tolerance = rounding * exact.time
    if abs(batched.time - exact.time) > tolerance:
        return f"{batched.time!r} s, not {exact.time!r} s"
    for expected, got in zip(exact.reports, batched.reports, strict=True):
        for name in ("sent_nbytes", "payload_nbytes", "relay_nbytes", "staleness"):
            if getattr(got, name) != getattr(expected, name):
                return f"rank {expected.rank}: {name} {getattr(got, name)}, not {getattr(expected, name)}"
        for name, seconds in expected.seconds.items():
            if abs(seconds - got.seconds[name]) > tolerance:
                return f"rank {expected.rank}: {got.seconds[name]} s of {name}, not {seconds} s"
        if (difference := _first_row_difference(expected.rows, got.rows, tolerance)) is not None:
            return f"rank {expected.rank}, {difference}"
    places = [[(row["step"], row["model"]) for row in outcome.evals] for outcome in (exact, batched)]
    apart = [abs(expected["time"] - got["time"]) for expected, got in zip(exact.evals, batched.evals, strict=False)]
    is_same = places[0] == places[1] and max(apart, default=0.0) <= tolerance
    return "the same" if is_same else "others: evaluations"


def _first_row_difference(
    exact: Sequence[Mapping[str, Any]], batched: Sequence[Mapping[str, Any]], tolerance: float
) -> str | None:
    """Describe the first difference between two lists of step rows, or return None."""
    if len(batched) != len(exact):
        return f"{len(batched)} steps, not {len(exact)}"
    for expected, got in zip(exact, batched, strict=True):
        for name in sorted(EXACT_COLUMNS):
            is_time = name == "time" or name.endswith("_s")
            if abs(expected[name] - got[name]) > (tolerance if is_time else 0):
                return f"step {expected['step']}: {name} {got[name]}, not {expected[name]}"
    return None
