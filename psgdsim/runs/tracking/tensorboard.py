"""TensorBoard: event files in the run folder."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Final

from psgdsim.base.system import shell
from psgdsim.runs.tracking.trackers import MetricPoint, TrackedRunInfo

SUFFIX: Final = ".psgdsim"
"""The suffix of psgdsim's event files, by which a new export finds and replaces the old one."""

HPARAM_METRICS: Final = ("test_accuracy", "test_loss", "train_loss", "time_s", "bytes")
"""The metrics that the tab HPARAMS shows beside the settings."""


class Run:
    """A run in TensorBoard. A value's wall time is the run's beginning plus the run's own time.

    So TensorBoard's horizontal axis "relative" is the run's time, virtual in simulation.
    """

    def __init__(self, info: TrackedRunInfo) -> None:
        from tensorboardX import SummaryWriter
        from tensorboardX.summary import hparams

        self._old_exports = list(info.folder.glob(f"events.out.tfevents.*{SUFFIX}"))
        self.place = f"tensorboard --logdir {shell.quote(info.sweep or info.folder)}"
        self._began = info.start_time
        self._writer = SummaryWriter(str(info.folder), filename_suffix=f".{secrets.token_hex(4)}{SUFFIX}")
        results = dict.fromkeys([*HPARAM_METRICS, *info.metrics], 0.0)
        experiment, session, self._success = hparams(dict(info.settings), results)
        for summary in (experiment, session):
            self._writer.file_writer.add_summary(summary)

    def log(self, points: Sequence[MetricPoint]) -> None:
        """Add points, in the order of steps."""
        for point in points:
            for name, value in point.items():
                if name != "step":
                    self._writer.add_scalar(name, value, point["step"], self._began + point.get("time_s", 0.0))
        self._writer.flush()

    def finish(self, status: str) -> None:
        """Close a run that has `completed` or `failed`, or was `stopped` or `killed`."""
        if status == "completed":
            self._writer.file_writer.add_summary(self._success)
        self._writer.add_text("status", status)
        self._writer.close()
        for earlier in self._old_exports:
            earlier.unlink(missing_ok=True)
