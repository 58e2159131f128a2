"""Read the folder of a sweep."""

from __future__ import annotations

import io
import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from psgdsim.base.io.file_list import checked
from psgdsim.base.lazy import np
from psgdsim.runs.results import StoredRun, backup, load_run
from psgdsim.runs.results.frames import read_frame
from psgdsim.runs.sweeps.plan import Refused
from psgdsim.runs.sweeps.table import (
    PLAN_FILE,
    RECORD_FILE,
    num_planned,
    read_columns,
    read_settings,
    read_text,
    text_columns,
)
from psgdsim.scenario.reading.objects import UserObjects

if TYPE_CHECKING:
    import pandas as pd


@dataclass(frozen=True, repr=False)
class StoredSweep:
    """A sweep folder, with a snapshot of the table taken on opening. Users get the subclass `SweepResult`.

    Attributes:
        reused: the folder names of the finished runs that the call of `sweep` has reused.
    """

    folder: Path
    refused: tuple[Refused, ...] = ()
    _objects: UserObjects = field(default_factory=dict, compare=False)
    reused: tuple[str, ...] = field(default=(), compare=False)
    _text: str = field(init=False, compare=False)
    num_planned: int = field(init=False, compare=False)

    def __post_init__(self) -> None:
        checked(self.folder / PLAN_FILE)
        vars(self).update(_text=read_text(self.folder), num_planned=num_planned(self.folder))  # the class is frozen

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the model and the data, which a process pool could not send back."""
        return vars(self) | {"_objects": {}}

    def __fspath__(self) -> str:
        return os.fspath(self.folder)

    @cached_property
    def table(self) -> dict[str, np.ndarray]:
        """The columns of `sweep.csv`, one row per run."""
        return read_columns(self._text)

    @cached_property
    def settings(self) -> dict[str, dict[str, str]]:
        """The settings of each run as YAML, keyed by folder name."""
        return read_settings(self._text)

    def to_pandas(self) -> pd.DataFrame:
        """Return the table as a data frame."""
        return read_frame(io.StringIO(self._text), {name: self.table[name] for name in text_columns(self.table)})

    @cached_property
    def runs(self) -> Sequence[StoredRun]:
        """The runs that completed, in the order of the table."""
        rows = zip(self.table["folder"].tolist(), self.table["status"].tolist(), strict=True)
        runs = (load_run(self.folder / folder) for folder, status in rows if status == "completed")
        return [replace(run, _objects=self._objects) for run in runs]


def resumed_runs(sweep: StoredSweep) -> list[Path]:
    """Return the folders of the runs that were resumed after the sweep, and so lack `sweep.json`."""
    folders = (sweep.folder / name for name in sweep.settings)
    return [folder for folder in folders if (folder / backup.SUMMARY).exists() and not (folder / RECORD_FILE).exists()]


def load_sweep(folder: str | os.PathLike[str]) -> StoredSweep:
    """Open the folder of a sweep.

    Raises:
        PsgdsimError: the folder contains no sweep.
    """
    return folder if isinstance(folder, StoredSweep) else StoredSweep(Path(folder))
