"""Run folders: the results of a run as plain files, written atomically and read back as tables.

scenario.yaml   the scenario with every default filled in
as_written.yaml the scenario with its overrides, and no default filled in
fingerprint.json the settings and inputs that determine the results
summary.json    the run in one page
steps.csv       one row per rank and step
evals.csv       one row per evaluation and model
worker_evals.csv one row per evaluation, model and worker, with `evaluate.per_worker`
links.csv       one row per link of the simulated network
link_series.csv one row per span of time and link
trace.json      the timeline, for Perfetto or chrome://tracing
params.npz      the final parameters, by name
personal.npz    the clients' final local parameters and `worker.state`
meaning.json    the names of classes and clients, the scales of a table, and the privacy spent
log.txt         the messages of the run
live/           partial results while the run is active

During a run, `live` appends partial results. At the end, `summary` condenses the driver's outcome, and `write_outcome`
writes the files. `read` opens a folder again as a `StoredRun`. Read `summary` first.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Any

from psgdsim.base import trees
from psgdsim.base.io.atomic import write_whole
from psgdsim.base.io.csv_files import plain_text, write_table
from psgdsim.base.io.row_series import chained, sorted_table
from psgdsim.base.lazy import np
from psgdsim.base.meaning import FILE as MEANING
from psgdsim.base.meaning import Meaning, Stage
from psgdsim.core.columns import STEP_COLUMNS
from psgdsim.core.trace import Event, LinkBin, LinkReport, Outcome
from psgdsim.core.views.rules import listed
from psgdsim.runs.chrome_trace import chrome_trace, json_pieces
from psgdsim.runs.results import personal
from psgdsim.runs.results.read import StoredRun as StoredRun
from psgdsim.runs.results.read import load_run as load_run
from psgdsim.runs.results.summary import EVAL_COLUMNS, WORKER_COLUMNS, eval_rows, worker_rows


def write_text(path: Path, text: str) -> None:
    """Write a text file atomically."""
    write_whole(path, lambda file: file.write(text.encode("utf-8")))


def write_outcome(
    folder: Path,
    summary: dict[str, Any],
    outcome: Outcome,
    log: Iterable[str],
    written: Callable[[str], None] = lambda _: None,
    meaning: Meaning | None = None,
) -> dict[str, OSError]:
    """Write all results except `scenario.yaml`: small, valuable files first and `summary.json` last.

    Args:
        folder: the run folder.
        summary: the content of `summary.json`. If a file cannot be written, the summary is updated to name it and to
            mark the run as failed.
        outcome: the driver's result.
        log: the lines of `log.txt`.
        written: called with the name of each file once it is written.
        meaning: the model's metadata before the run.

    Returns:
        The error for each file that could not be written, by file name.
    """
    missing: dict[str, OSError] = {}
    for name, write in _writers(summary, outcome, log, meaning or Meaning()).items():
        try:
            write(folder / name)
        except OSError as error:
            missing[name] = error
        else:
            written(name)
    if missing:
        why = {name: error.strerror or str(error) for name, error in missing.items()}
        summary.setdefault("error", {"type": "OSError", "message": f"could not be written: {', '.join(why)}"})
        summary |= {"status": "failed", "missing": why}
    try:
        write_text(folder / "summary.json", json.dumps(summary, indent=2, allow_nan=False, default=str) + "\n")
    except OSError as error:
        missing["summary.json"] = error
    return missing


def _writers(
    summary: dict[str, Any], outcome: Outcome, log: Iterable[str], before: Meaning
) -> dict[str, Callable[[Path], None]]:
    """Return a writer for each file except the summary, in writing order."""

    def write_params(path: Path) -> None:
        named = {name: trees.for_numpy(array) for name, array in named_params(outcome.models)}
        write_whole(path, lambda file: np.savez(file, **named))

    def write_steps(path: Path) -> None:
        columns, rows = sorted_table(chained([*outcome.earlier_rows, outcome.rows]), itemgetter("step", "rank"))
        write_table(path, list(dict.fromkeys([*STEP_COLUMNS, *columns])), rows)

    def write_timeline(path: Path) -> None:
        absences = () if outcome.membership is None else outcome.membership.absences(outcome.time)
        views = [Event("change", f"without {listed(ranks)}", start, end, 0) for start, end, ranks in absences]
        trace = chrome_trace(outcome.reports, [*outcome.network_events, *views], summary["world_size"])
        write_whole(path, lambda file: file.writelines(piece.encode() for piece in json_pieces(trace)))

    def write_log(path: Path) -> None:
        write_whole(path, lambda file: file.writelines(f"{line}\n".encode() for line in log))

    of_models = partial(eval_rows, outcome.evals)
    of_workers = partial(worker_rows, outcome.evals, before.client_names)
    meaning = before.after(Stage.of_run(summary))
    return {
        **({} if meaning.is_plain else {MEANING: lambda path: write_text(path, meaning.as_json())}),
        **({"params.npz": write_params} if outcome.models else {}),
        **({personal.FILE: lambda path: personal.write(path, outcome.personal)} if outcome.personal else {}),
        "evals.csv": partial(_write_rows, EVAL_COLUMNS, of_models),
        **({"worker_evals.csv": partial(_write_rows, WORKER_COLUMNS, of_workers)} if any(of_workers()) else {}),
        "links.csv": lambda path: write_text(path, plain_text(LinkReport._fields, outcome.links)),
        "steps.csv": write_steps,
        "link_series.csv": lambda path: write_text(path, plain_text(LinkBin._fields, outcome.link_bins)),
        "trace.json": write_timeline,
        "log.txt": write_log,
    }


def _write_rows(columns: Sequence[str], rows: Callable[[], Iterable[dict[str, Any]]], path: Path) -> None:
    """Write a table with `columns` first; the rows are read twice, and never all held in memory."""
    names = dict.fromkeys(columns) | dict.fromkeys(name for row in rows() for name in row)
    write_table(path, list(names), rows())


def named_params(models: Sequence[Any]) -> list[tuple[str, Any]]:
    """Return the arrays of the models with their names in `params.npz`."""
    if len(models) == 1:
        return trees.named_leaves(models[0])
    return [(f"model{i}/{name}", leaf) for i, model in enumerate(models) for name, leaf in trees.named_leaves(model)]
