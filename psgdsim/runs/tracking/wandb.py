"""Weights & Biases: an offline run in the run folder, for `wandb sync`."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence

from psgdsim.base.system import shell
from psgdsim.runs.tracking.trackers import MetricPoint, TrackedRunInfo


class Run:
    """A run in Weights & Biases."""

    def __init__(self, info: TrackedRunInfo) -> None:
        os.environ["WANDB_ERROR_REPORTING"] = "false"  # otherwise the library sends error reports
        import wandb

        self._old_exports = list(info.folder.glob("wandb/offline-run-*"))
        self._run = wandb.init(
            mode="offline",
            dir=str(info.folder),
            project="psgdsim",
            group=info.experiment,
            name=info.folder.name,
            config=dict(info.settings),
            # The system monitor would describe the tracker's machine, and may ask a cloud metadata service.
            settings=wandb.Settings(
                console="off", silent=True, disable_git=True, disable_code=True, x_disable_stats=True
            ),
        )
        self._run.define_metric("*", step_metric="step")
        runs = f"{shell.quote(info.sweep)}/*" if info.sweep else shell.quote(info.folder)
        self.place = f"wandb sync {runs}/wandb/offline-run-*"

    def log(self, points: Sequence[MetricPoint]) -> None:
        """Add points, in the order of steps."""
        for point in points:
            self._run.log(dict(point))

    def finish(self, status: str) -> None:
        """Close a run that has `completed` or `failed`, or was `stopped` or `killed`."""
        self._run.summary["status"] = status
        self._run.finish(exit_code=0 if status == "completed" else 1)
        for earlier in self._old_exports:
            shutil.rmtree(earlier, ignore_errors=True)
