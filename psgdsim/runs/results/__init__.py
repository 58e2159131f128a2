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
trace.json      the timeline, for Perfetto or chrome://tracing; for a sweep's run, `timeline` makes these two on demand
params.npz      the final parameters, by name
personal.npz    the clients' final local parameters and `worker.state`
meaning.json    the names of classes and clients, the scales of a table, and the privacy spent
sites.json      what the sites have agreed on, with `data.sites`
network.json    the network, if the user's code has built it
log.txt         the messages of the run
psgdsim-files.json the size and the checksum of each of these files
live/           partial results while the run is active

During a run, `live` appends partial results. At the end, `summary` condenses the driver's outcome, and `write_outcome`
writes the files. `read` opens a folder again as a `StoredRun`. Read `summary` first.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.io import personal_file
from psgdsim.base.io.atomic import syncing_once, write_atomically
from psgdsim.base.io.csv_files import rows_to_csv, write_table
from psgdsim.base.io.file_list import rewriting
from psgdsim.base.io.model_metadata import METADATA_FILE as MEANING
from psgdsim.base.io.model_metadata import ModelMetadata, TrainingStage
from psgdsim.base.lazy import np
from psgdsim.core.trace import LinkReport, Outcome
from psgdsim.runs.results import network, timeline
from psgdsim.runs.results.read import StoredRun as StoredRun
from psgdsim.runs.results.read import load_run as load_run
from psgdsim.runs.results.step_table import write_steps
from psgdsim.runs.results.summary import EVAL_COLUMNS, WORKER_COLUMNS, eval_rows, worker_rows


def write_text(path: Path, text: str) -> None:
    """Write a text file atomically."""
    write_atomically(path, lambda file: file.write(text.encode("utf-8")))


def write_listed(path: Path, text: str) -> None:
    """Write a text file atomically, and enter it into its folder's list of files."""
    with rewriting(path):
        write_text(path, text)


def write_outcome(
    folder: Path,
    summary: dict[str, Any],
    outcome: Outcome,
    log: Iterable[str],
    on_written: Callable[[str], None] = lambda _: None,
    meaning: ModelMetadata | None = None,
    network_json: str | None = None,
    *,
    defers_timeline: bool = False,
) -> dict[str, OSError]:
    """Write all results except `scenario.yaml`: small, valuable files first and `summary.json` last.

    Args:
        folder: the run folder.
        summary: the content of `summary.json`. If a file cannot be written, the summary is updated to name the file and
            to mark the run as failed.
        outcome: the driver's result.
        log: the lines of `log.txt`.
        on_written: called with the name of each completed file.
        meaning: the model's metadata before the run.
        network_json: the content of `network.json`, if the run needs that file.
        defers_timeline: whether to leave out the files that `timeline` makes on demand.

    Returns:
        The error for each file that could not be written, by file name.
    """
    missing: dict[str, OSError] = {}
    writers = _file_writers(summary, outcome, log, meaning or ModelMetadata(), network_json)
    if defers_timeline:
        del writers[timeline.TRACE_FILE], writers[timeline.SERIES_FILE]
    with syncing_once(folder):
        for name, write in writers.items():
            try:
                write(folder / name)
            except OSError as error:
                missing[name] = error
            else:
                on_written(name)
    if missing:
        reasons = {name: error.strerror or str(error) for name, error in missing.items()}
        summary.setdefault("error", {"type": "OSError", "message": f"could not be written: {', '.join(reasons)}"})
        summary |= {"status": "failed", "missing": reasons}
    try:
        write_text(folder / "summary.json", json.dumps(summary, indent=2, allow_nan=False, default=str) + "\n")
    except OSError as error:
        missing["summary.json"] = error
    return missing


def _file_writers(
    summary: dict[str, Any], outcome: Outcome, log: Iterable[str], before: ModelMetadata, network_json: str | None
) -> dict[str, Callable[[Path], None]]:
    """Return a writer for each file except the summary, in writing order."""

    def write_params(path: Path) -> None:
        named = {name: trees.to_storable(array) for name, array in named_params(outcome.models)}
        write_atomically(path, lambda file: np.savez(file, **named))

    def write_trace(path: Path) -> None:
        write_atomically(path, lambda file: file.writelines(timeline.trace_chunks(outcome, summary["world_size"])))

    def write_log(path: Path) -> None:
        write_atomically(path, lambda file: file.writelines(f"{line}\n".encode() for line in log))

    model_evals = partial(eval_rows, outcome.evals)
    per_worker = partial(worker_rows, outcome.evals, before.client_names)
    meaning = before.after(TrainingStage.from_summary(summary))
    return {
        **({} if meaning.is_plain else {MEANING: lambda path: write_text(path, meaning.as_json())}),
        **({"params.npz": write_params} if outcome.models else {}),
        **({personal_file.FILE: lambda path: personal_file.write(path, outcome.personal)} if outcome.personal else {}),
        "evals.csv": partial(_write_rows, EVAL_COLUMNS, model_evals),
        **({"worker_evals.csv": partial(_write_rows, WORKER_COLUMNS, per_worker)} if any(per_worker()) else {}),
        "links.csv": lambda path: write_text(path, rows_to_csv(LinkReport._fields, outcome.links)),
        "steps.csv": partial(write_steps, outcome=outcome, is_simulated=summary.get("mode") == "sim"),
        timeline.SERIES_FILE: lambda path: write_text(path, timeline.series_text(outcome)),
        **({network.FILE: partial(write_text, text=network_json)} if network_json else {}),
        timeline.TRACE_FILE: write_trace,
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
