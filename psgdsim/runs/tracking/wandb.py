"""Weights & Biases: an offline run in the run folder, for `wandb sync`."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence

from psgdsim.base.system import shell
from psgdsim.runs.tracking.trackers import Point, Subject


class Run:
    """A run in Weights & Biases."""

    def __init__(self, subject: Subject) -> None:
        os.environ["WANDB_ERROR_REPORTING"] = "false"  # otherwise the library sends error reports
        import wandb

        self._earlier = list(subject.folder.glob("wandb/offline-run-*"))
        self._run = wandb.init(
            mode="offline",
            dir=str(subject.folder),
            project="psgdsim",
            group=subject.experiment,
            name=subject.folder.name,
            config=dict(subject.settings),
            # The system monitor would describe the tracker's machine, and may ask a cloud metadata service.
            settings=wandb.Settings(
                console="off", silent=True, disable_git=True, disable_code=True, x_disable_stats=True
            ),
        )
        self._run.define_metric("*", step_metric="step")
        runs = f"{shell.quote(subject.sweep)}/*" if subject.sweep else shell.quote(subject.folder)
        self.place = f"wandb sync {runs}/wandb/offline-run-*"

    def log(self, points: Sequence[Point]) -> None:
        """Add points, in the order of steps."""
        for point in points:
            self._run.log(dict(point))

    def finish(self, status: str) -> None:
        """Close a run that has `completed` or `failed`, or was `stopped` or `killed`."""
        self._run.summary["status"] = status
        self._run.finish(exit_code=0 if status == "completed" else 1)
        for earlier in self._earlier:
            shutil.rmtree(earlier, ignore_errors=True)
