"""The results of private runs: the epsilon spent, and the little that a real private run may save.

A real private run saves its noisy models, and their scores on public samples. Everything else that a run measures
depends on the clients' data, or shows which clients were drawn, as the time of a round does. So the entries below are
those to keep, and a new entry of the summary is secret unless it is added.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import CheckpointError, explain_os_error
from psgdsim.base.io import file_list
from psgdsim.base.io.atomic import write_atomically
from psgdsim.core import run_checkpoints
from psgdsim.core.privacy import EPSILON_COLUMN
from psgdsim.core.trace import Outcome
from psgdsim.runs.results import backup
from psgdsim.scenario.building.privacy import epsilon_unit
from psgdsim.scenario.experiment import Experiment

LEDGER_FILE: Final = Path(run_checkpoints.FOLDER, "rounds.json")

_SETTINGS: Final = ("mode", "scenario", "seed", "world_size", "num_servers", "metrics", "parameters", "versions")
_PROGRESS: Final = ("status", "stage", "steps", "last_step", "ended_by", "is_lock_step", "resumed", "lost_steps")
_MACHINES: Final = ("machine", "process", "machines", "devices")
_OF_MODELS: Final = ("privacy", "final", "best", "params_sha256")
_PUBLIC_ENTRIES: Final = frozenset({*_SETTINGS, *_PROGRESS, *_MACHINES, *_OF_MODELS})


def privacy_entries(experiment: Experiment, steps: int | None = None, repeated_rounds: int = 0) -> dict[str, Any]:
    """Return the accountant's settings, and the epsilon spent once the `steps` are known."""
    if experiment.task.measures.accountant is None:
        return {}
    accountant = replace(experiment.task.measures.accountant, repeated_rounds=repeated_rounds)
    entries = {name: getattr(accountant, name) for name in ("sampling_rate", "noise", "delta", "is_seeded")}
    entries["unit"] = epsilon_unit(experiment.task, experiment.world_size)
    entries["epsilon"] = None if steps is None else accountant.epsilon(steps)
    if repeated_rounds:
        entries["repeated_rounds"] = repeated_rounds
    if accountant.earlier:
        entries["earlier_epsilon"] = accountant.earlier_epsilon
    return {"privacy": entries}


def count_simulated_repeats(experiment: Experiment, outcome: Outcome) -> int:
    """Return the rounds that a simulation's restarts have repeated, and add them to the later evaluations' epsilon."""
    accountant, restarts = experiment.task.measures.accountant, outcome.restarts
    if accountant is None or not restarts:
        return 0

    def epsilon(row: Mapping[str, Any]) -> float:
        repeated = sum(restart.lost_steps for restart in restarts if restart.after_step < row["step"])
        return accountant.epsilon(row["step"] + repeated)

    outcome.evals = [row | {EPSILON_COLUMN: epsilon(row)} for row in outcome.evals]
    return sum(restart.lost_steps for restart in restarts)


def public_entries(summary: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a real private run's summary or status that may be saved."""
    entries = {key: value for key, value in summary.items() if key in _PUBLIC_ENTRIES}
    if "error" in summary:
        entries["error"] = {"type": summary["error"]["type"], "message": "not saved, because it may quote samples"}
    return entries | {"time_s": None, "wall_s": None, "bytes": {"total": None}, "links": {}, "staleness": {}}


def drop_measurements(outcome: Outcome) -> None:
    """Remove the steps, times, events and personal states from the outcome of a real private run."""
    outcome.evals = without_times(outcome.evals)
    outcome.reports, outcome.network_events, outcome.links, outcome.link_bins = [], [], [], []
    outcome.lost_rows, outcome.earlier_rows, outcome.personal = [], (), {}


def without_times(evals: Iterable[Mapping[str, Any]], time: float | None = None) -> list[dict[str, Any]]:
    """Return the rows of evaluations with one `time` in place of the measured ones."""
    return [{**row, "time": time} for row in evals]


def backdate_files(folder: Path) -> None:
    """Give a run's files the time at which it began, because a copy of the folder would keep their true times."""
    with suppress(OSError):
        began = (folder / backup.SCENARIO).stat().st_mtime_ns
        for path in folder.rglob("*"):
            os.utime(path, ns=(began, began))
        file_list.list_files(folder, file_list.read_list(folder))  # the list has the files' times
        for path in (folder / file_list.FILE, folder):
            os.utime(path, ns=(began, began))


class RoundLedger:
    """The number of rounds that a real private run has made in all its attempts.

    It is written before anything that depends on a round, so that no kill leaves a round uncounted.

    Attributes:
        num_rounds: the rounds so far.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / LEDGER_FILE
        self._repeated = 0
        self.num_rounds = 0

    def begin_attempt(self, saved_step: int) -> int:
        """Return the rounds that were made in vain, for an attempt that continues after a step.

        Raises:
            CheckpointError: the earlier rounds are not known.
        """
        if saved_step or self._path.exists():
            try:
                self.num_rounds = int(json.loads(self._path.read_bytes()))
            except (OSError, TypeError, ValueError):
                raise CheckpointError(
                    f"{self._path}: expected the number of rounds that epsilon must count; the file is damaged, or the "
                    "run began with seeded noise: start a new run"
                ) from None
        self._repeated = max(0, self.num_rounds - saved_step)
        return self._repeated

    def count(self, step: int) -> None:
        """Record that the present attempt has made a step."""
        if (num_rounds := self._repeated + step) > self.num_rounds:
            with explain_os_error(f"{self._path}: cannot count the run's rounds"):
                self._path.parent.mkdir(exist_ok=True)
                write_atomically(self._path, lambda file: file.write(b"%d\n" % num_rounds))
            self.num_rounds = num_rounds
