"""Retiming: reuse the values of a finished run that differs only in timing, and simulate only the time."""

from __future__ import annotations

import csv
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.base.grouping import group_pairs
from psgdsim.base.io import checkpoint, personal_file
from psgdsim.base.io.file_list import check_folder
from psgdsim.base.lazy import jax
from psgdsim.core.evaluation_log import EvaluationLog
from psgdsim.core.metrics.base import WORKERS_KEY, BestEvaluation
from psgdsim.core.stop_rules import TargetScore
from psgdsim.core.trace import Outcome, RunJournal
from psgdsim.runs.results import StoredRun, best, load_run, named_params
from psgdsim.runs.results.summary import CLIENT_COLUMN, WORKER_COLUMNS
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import Experiment

if TYPE_CHECKING:
    from psgdsim.sim.values.shapes import ShapeBackend

_CSV_LITERALS: Final = {"": None, "True": True, "False": False}


def is_timing_independent(scenario: Scenario) -> bool:
    """Whether a scenario's values are independent of the `TIME_KEYS` settings."""
    from psgdsim.sim import fast_paths

    return fast_paths.is_timing_independent(scenario)


def retime(
    experiment: Experiment,
    source: Path,
    journal: RunJournal,
    shapes: ShapeBackend | None = None,
    *,
    may_skip: bool = False,
) -> Outcome | None:
    """Return the outcome of a simulation with the values in a run folder; None if the clock needs the values.

    That is so where message sizes depend on the values, or the source has replaced non-finite updates.
    `shapes` has the traces of earlier runs of the same task.
    With `may_skip`, rounds that repeat are skipped, which can change the seventh digit of a time.
    """
    from psgdsim.sim import fast_paths
    from psgdsim.sim.run import FEW_RANKS
    from psgdsim.sim.simulation import Simulation
    from psgdsim.sim.targets import waiting_from
    from psgdsim.sim.values.shapes import ShapeBackend

    shapes = shapes or ShapeBackend()
    try:
        check_folder(source)
        run = load_run(source)
        evals = _read_evals(run)
        is_vectorized = run.summary["engine"] != "event-driven" and experiment.num_ranks > FEW_RANKS
        if is_vectorized or "skipped_updates" in run.summary:  # with many ranks, that engine beats the clock alone
            return None
        times = {0: 0.0}
        log = EvaluationLog(experiment.task.schedule, None)

        def verdict(step: int, time: float) -> TargetScore:
            if step not in times:
                log.add(evals.get(step, ()))
            times[step] = time
            return experiment.task.schedule.score(evals.get(step, ()), log.since_best)

        outcome = Simulation(
            waiting_from(experiment, max(evals, default=0)), values=shapes, verdict=verdict, may_skip=may_skip
        ).run()
        if isinstance(outcome.error, Interrupted):
            raise outcome.error
        if outcome.error is not None or times.keys() != {0, *evals}:
            return None
        outcome.evals = [row | {"time": times[step]} for step, rows in evals.items() for row in rows]
        outcome.ways.append(fast_paths.RETIMING.name)
        _fill_in_values(outcome, experiment, run, journal)
    except (PsgdsimError, OSError, LookupError, ValueError):  # the source is damaged
        return None
    return outcome


def _fill_in_values(outcome: Outcome, experiment: Experiment, run: StoredRun, journal: RunJournal) -> None:
    """Fill an outcome's missing values and parameters from a stored run."""
    recorded = {(row["rank"], row["step"]): row for row in _read_rows(run.folder / "steps.csv")}
    for row in outcome.rows:
        row |= {name: recorded[row["rank"], row["step"]][name] for name, value in row.items() if value is None}
    shapes = [experiment.task.backward.shapes] * len({row["model"] for row in outcome.evals})
    outcome.models = jax.tree.unflatten(
        jax.tree.structure(shapes), [run.params[name] for name, _ in named_params(shapes)]
    )
    outcome.engine, outcome.devices = run.summary["engine"], run.summary["devices"]
    outcome.values_from = run.folder.name
    if (run.folder / personal_file.FILE).exists():
        outcome.personal = personal_file.read(run.folder / personal_file.FILE)
    if "best" in run.summary:
        journal.keep_best(BestEvaluation(**run.summary["best"]), checkpoint.read(run.folder / best.FILE).tree)


def _read_evals(run: StoredRun) -> dict[int, list[dict[str, Any]]]:
    """Return the rows of a run's evaluations by step, as in `Outcome.evals`."""
    evals = group_pairs((row["step"], row) for row in _read_rows(run.folder / "evals.csv"))
    for row in _read_rows(file) if (file := run.folder / "worker_evals.csv").exists() else ():
        table = evals[row["step"]][row["model"]].setdefault(WORKERS_KEY, {})
        for name, value in row.items():
            if name not in WORKER_COLUMNS[:-1]:
                table.setdefault(name, []).append(value)
    return evals


def _read_rows(path: Path) -> Iterator[dict[str, Any]]:
    """Yield the rows of a CSV file with each cell's original type, which reading by column would lose."""
    with path.open(newline="", encoding="utf-8-sig") as file:
        for row in csv.DictReader(file):
            yield {name: _parse_cell(cell) for name, cell in row.items() if name != CLIENT_COLUMN}


def _parse_cell(cell: str) -> Any:
    if cell in _CSV_LITERALS:
        return _CSV_LITERALS[cell]
    return int(cell) if cell.lstrip("-").isdecimal() else float(cell)
