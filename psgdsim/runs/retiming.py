"""Give a run the values of a finished one that differs only in its clock, and simulate only the time."""

from __future__ import annotations

import csv
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io import checkpoint
from psgdsim.base.lazy import jax
from psgdsim.compat.summaries import engine_of
from psgdsim.core.metrics.base import WORKERS, Best
from psgdsim.core.stop_rules import Score
from psgdsim.core.trace import Journal, Outcome
from psgdsim.runs.results import RunResult, best, load_run, named_params, personal
from psgdsim.runs.results.identity import settings_of
from psgdsim.runs.results.summary import WORKER_COLUMNS
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.calibration import Clock
from psgdsim.scenario.experiment import Experiment, with_clock
from psgdsim.scenario.schema import TIME_KEYS

if TYPE_CHECKING:
    from psgdsim.sim.values.shapes import Shapes

_WORDS: Final = {"": None, "True": True, "False": False}


class TaskCache:
    """The task of a sweep worker's previous run, if that was retimed; loading and tracing take longer than a clock."""

    def __init__(self) -> None:
        self._kept: _Retimed | None = None

    def experiment(self, scenario: Scenario, source: Path | None, clock: Clock) -> Experiment | None:
        """Return an experiment with the kept task, if that has the same values; otherwise free that task."""
        kept = self._kept
        if kept and kept.source == source and untimed_settings(kept.experiment.scenario) == untimed_settings(scenario):
            return with_clock(kept.experiment, scenario, clock)
        self._kept = None
        return None

    def take_shapes(self) -> Shapes | None:
        """Return the traces of the kept task and forget it: if retiming fails, it trains and may then have a state."""
        kept, self._kept = self._kept, None
        return kept and kept.shapes

    def keep(self, source: Path, experiment: Experiment, shapes: Shapes) -> None:
        """Keep the task of a run that has taken its values from `source`."""
        self._kept = _Retimed(source, experiment, shapes)


class _Retimed(NamedTuple):
    source: Path
    experiment: Experiment
    shapes: Shapes


def untimed_settings(scenario: Scenario) -> dict[str, Any]:
    """Return the keys of a scenario that are neither at their defaults nor `TIME_KEYS`."""
    return {name: value for name, value in settings_of(scenario).items() if name not in TIME_KEYS}


def is_time_free(scenario: Scenario) -> bool:
    """Whether a scenario's values are the same whatever its `TIME_KEYS` are."""
    from psgdsim.sim import ways

    return ways.is_time_free(scenario)


def retime(
    experiment: Experiment, source: Path, journal: Journal, cache: TaskCache | None = None, *, may_skip: bool = False
) -> Outcome | None:
    """Return the outcome of a simulation with the values in a run folder; None if the clock needs the values.

    That is so where message sizes depend on the values, or the source has replaced non-finite updates.
    With `may_skip`, rounds that repeat are skipped, which can change the seventh digit of a time.
    """
    from psgdsim.sim import ways
    from psgdsim.sim.run import FEW_RANKS
    from psgdsim.sim.simulation import Simulation
    from psgdsim.sim.values.shapes import Shapes

    cache = cache or TaskCache()
    shapes = cache.take_shapes() or Shapes()
    try:
        run = load_run(source)
        evals = _evals(run)
        is_vectorized = engine_of(run.summary) != "event-driven" and experiment.num_ranks > FEW_RANKS
        if is_vectorized or "skipped_updates" in run.summary:  # with many ranks, that engine beats the clock alone
            return None
        times = {0: 0.0}

        def verdict(step: int, time: float) -> Score:
            times[step] = time
            return experiment.task.schedule.score(
                evals.get(step, ()), (row for at in times for row in evals.get(at, ()))
            )

        outcome = Simulation(experiment, values=shapes, verdict=verdict, may_skip=may_skip).run()
        if outcome.error is not None or times.keys() != {0, *evals}:
            return None
        outcome.evals = [row | {"time": times[step]} for step, rows in evals.items() for row in rows]
        outcome.ways.append(ways.RETIMING.name)
        _fill(outcome, experiment, run, journal)
    except (PsgdsimError, OSError, LookupError, ValueError):  # the source is damaged
        return None
    cache.keep(source, experiment, shapes)
    return outcome


def _fill(outcome: Outcome, experiment: Experiment, run: RunResult, journal: Journal) -> None:
    """Put a run's recorded values and parameters in the place of an outcome's blank ones."""
    recorded = {(row["rank"], row["step"]): row for row in _rows(run.folder / "steps.csv")}
    for row in outcome.rows:
        row |= {name: recorded[row["rank"], row["step"]][name] for name, value in row.items() if value is None}
    shapes = [experiment.task.backward.shapes] * len({row["model"] for row in outcome.evals})
    outcome.models = jax.tree.unflatten(
        jax.tree.structure(shapes), [run.params[name] for name, _ in named_params(shapes)]
    )
    outcome.engine, outcome.devices = engine_of(run.summary), run.summary["devices"]
    outcome.values_from = run.folder.name
    if experiment.strategy.models.is_personal:
        outcome.personal = personal.read(run.folder / personal.FILE)
    if "best" in run.summary:
        journal.keep_best(Best(**run.summary["best"]), checkpoint.read(run.folder / best.FILE).tree)


def _evals(run: RunResult) -> dict[int, list[dict[str, Any]]]:
    """Return the rows of a run's evaluations by step, as in `Outcome.evals`."""
    evals: dict[int, list[dict[str, Any]]] = {}
    for row in _rows(run.folder / "evals.csv"):
        evals.setdefault(row["step"], []).append(row)
    for row in _rows(file) if (file := run.folder / "worker_evals.csv").exists() else ():
        table = evals[row["step"]][row["model"]].setdefault(WORKERS, {})
        for name, value in row.items():
            if name not in WORKER_COLUMNS[:-1]:
                table.setdefault(name, []).append(value)
    return evals


def _rows(path: Path) -> Iterator[dict[str, Any]]:
    """Yield the rows of a table with the types that they were written from, which its columns would lose."""
    with path.open(newline="", encoding="utf-8") as file:
        for row in csv.DictReader(file):
            yield {name: _value(cell) for name, cell in row.items()}


def _value(cell: str) -> Any:
    if cell in _WORDS:
        return _WORDS[cell]
    return int(cell) if cell.lstrip("-").isdecimal() else float(cell)
