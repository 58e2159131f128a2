"""MLflow: a run in the store that `MLFLOW_TRACKING_URI` names, by default a database in the current folder."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from psgdsim.base.system import shell
from psgdsim.runs.tracking.trackers import MetricPoint, TrackedRunInfo

MAX_METRICS: Final = 1000
"""The maximum number of metrics in one MLflow batch."""

MAX_VALUE_LENGTH: Final = 500
"""The longest value of a parameter that every version of MLflow takes."""

MAX_NAME_LENGTH: Final = 240
"""MLflow accepts names of 250 characters; the remainder is reserved for making names unique."""

STATUS: Final = {"completed": "FINISHED", "stopped": "KILLED", "killed": "KILLED", "failed": "FAILED"}

FOLDER_TAG: Final = "psgdsim.folder"
"""The tag by which a new export finds and replaces the previous export."""


class Run:
    """A run in MLflow. The time of a metric is the run's beginning plus the run's own time, virtual in simulation."""

    def __init__(self, info: TrackedRunInfo) -> None:
        os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"  # otherwise the library sends usage data
        import mlflow

        self._entities, self._client, self._began = mlflow.entities, mlflow.MlflowClient(), info.start_time
        name = info.experiment
        experiment = self._client.get_experiment_by_name(name)
        number = experiment.experiment_id if experiment else self._client.create_experiment(name)
        folder = str(info.folder)
        self._old_exports = [
            old.info.run_id for old in self._client.search_runs([number]) if old.data.tags.get(FOLDER_TAG) == folder
        ]
        run = self._client.create_run(number, self._timestamp(0.0), {FOLDER_TAG: folder}, info.folder.name)
        self._id = run.info.run_id
        store = mlflow.get_tracking_uri()
        self.place = store if store.startswith("http") else f"mlflow ui --backend-store-uri {shell.quote(store)}"
        self._end = self._timestamp(0.0)
        self._names: dict[str, str] = {}
        with self._fail_on_error():
            for key, value in info.settings.items():
                self._client.log_param(self._id, self._safe_name(key), str(value)[:MAX_VALUE_LENGTH])

    def _safe_name(self, key: str) -> str:
        """Return a unique name for a key, using only characters that MLflow allows on every system."""
        if key not in self._names:
            name = re.sub(r"[^\w. -]|^\.|(?<=\.)\.", "_", key)[:MAX_NAME_LENGTH]
            while name in self._names.values():
                name += "_"
            self._names[key] = name
        return self._names[key]

    @contextmanager
    def _fail_on_error(self) -> Iterator[None]:
        """Mark the run as failed if the block raises; otherwise the run would appear active forever."""
        try:
            yield
        except Exception:
            with suppress(Exception):
                self._client.set_terminated(self._id, STATUS["failed"])
            raise

    def _timestamp(self, time: float) -> int:
        """Convert a time of the run to an MLflow timestamp [ms since 1970]."""
        return int(1000 * (self._began + time))

    def log(self, points: Sequence[MetricPoint]) -> None:
        """Add points, in the order of steps."""
        self._end = max([self._end, *(self._timestamp(point.get("time_s", 0.0)) for point in points)])
        metrics = [
            self._entities.Metric(
                self._safe_name(name), value, self._timestamp(point.get("time_s", 0.0)), int(point["step"])
            )
            for point in points
            for name, value in point.items()
            if name != "step"
        ]
        with self._fail_on_error():
            for i in range(0, len(metrics), MAX_METRICS):
                self._client.log_batch(self._id, metrics=metrics[i : i + MAX_METRICS])

    def finish(self, status: str) -> None:
        """Close a run that has `completed` or `failed`, or was `stopped` or `killed`."""
        self._client.set_terminated(self._id, STATUS[status], self._end)
        for earlier in self._old_exports:
            self._client.delete_run(earlier)
