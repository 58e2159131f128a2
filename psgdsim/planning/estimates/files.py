"""The scenario files of an estimate. Users edit the files, so a differing file is never overwritten."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from psgdsim import scenario
from psgdsim.planning.estimates.arguments import argument_error
from psgdsim.planning.estimates.figure import FILES as PLOT_FILES
from psgdsim.planning.estimates.job import EstimateJob
from psgdsim.runs.results import write_text
from psgdsim.runs.results.claim import claim_folder
from psgdsim.runs.results.outputs import is_replaceable
from psgdsim.scenario.yaml.writer import write_flow

ROUNDS: Final = 3


def scenario_text(job: EstimateJob, method: str, keys: Mapping[str, Any]) -> str:
    """Return a method's scenario for a few rounds."""
    keys = {**keys, "max_steps": ROUNDS * scenario.read(keys).strategy.build().steps.period}
    lines = [f"{key}: {write_flow(value)}" for key, value in keys.items()]
    return "\n".join([f"# Question: how long is a step of {job.title} with {method}?", *lines, ""])


@contextmanager
def writing_folder(job: EstimateJob, texts: Mapping[str, str], out: str | os.PathLike[str] | None) -> Iterator[Path]:
    """Write the scenario files, and yield the claimed folder; by default the first without conflicting files."""
    try:
        folder = _free_folder(job, texts) if out is None else Path(out)
        with claim_folder(folder):
            if other := _conflicting_file(folder, texts):
                content = "another scenario" if other.name in texts else "a plot that may be your own"
                raise argument_error("out", f"{other} holds {content}; choose another folder, or delete this one")
            for name, text in texts.items():
                write_text(folder / name, text)
            yield folder
    except OSError as error:
        raise argument_error("out", f"{error.filename}: cannot be written: {error.strerror}") from None


def _free_folder(job: EstimateJob, texts: Mapping[str, str]) -> Path:
    stem = f"{job.keys['name']}-estimate"
    folders = (Path("runs", stem if num == 1 else f"{stem}-{num}") for num in itertools.count(1))
    return next(folder for folder in folders if not _conflicting_file(folder, texts))


def _conflicting_file(folder: Path, texts: Mapping[str, str]) -> Path | None:
    files = {folder / name: text.encode() for name, text in texts.items()}
    edited = [file for file, text in files.items() if file.exists() and file.read_bytes() != text]
    foreign = [folder / name for name in PLOT_FILES if not is_replaceable(folder / name)]
    return next(iter(edited + foreign), None)
