"""The supported experiment trackers and their common interface."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.libraries.extras import install_command
from psgdsim.scenario.yaml.reader import parse
from psgdsim.scenario.yaml.writer import as_yaml

TRACKERS: Final = {"tensorboard": "tensorboardX", "mlflow": "mlflow", "wandb": "wandb"}
"""Tracker name -> required package. The tracker's module here and the install extra share that name."""

MetricPoint = Mapping[str, float]
"""The metrics of a step by name, including `step` and, unless the run is a real private one, `time_s`."""


class TrackedRunInfo(NamedTuple):
    """The description of a run for a tracker.

    Args:
        folder: the run folder.
        sweep: the folder of the run's sweep, or None.
        start_time: the start of the run [s since 1970].
        settings: the scenario by keys such as `strategy.kind`.
        metrics: the columns of the run's evaluations besides loss and accuracy.
    """

    folder: Path
    sweep: Path | None
    start_time: float
    settings: Mapping[str, bool | int | float | str]
    metrics: Sequence[str] = ()

    @property
    def experiment(self) -> str:
        """The name under which runs are compared."""
        return self.sweep.name if self.sweep else "psgdsim"


class Tracker(Protocol):
    """A run in a tracker; each tracker's module has a class `Run`, made with a `TrackedRunInfo`.

    Attributes:
        place: the command that shows the run, or all runs of its sweep.
    """

    place: str

    def log(self, points: Sequence[MetricPoint]) -> None:
        """Add points, in the order of steps."""

    def finish(self, status: str) -> None:
        """Close a run that has `completed` or `failed`, or was `stopped` or `killed`."""


def check(names: str | Sequence[str]) -> list[str]:
    """Validate tracker names and return them without duplicates.

    Raises:
        PsgdsimError: there is no such tracker, or its package is not installed.
    """
    unique = list(dict.fromkeys([names] if isinstance(names, str) else names))
    for name in unique:
        if name not in TRACKERS:
            raise PsgdsimError(f"no tracker is called {name!r}; {name_hint(name, TRACKERS)}")
        spec = find_spec(TRACKERS[name])
        if spec is None or spec.origin is None:  # a folder `wandb`, which wandb itself writes, is no package
            raise PsgdsimError(f"{name} needs the package {TRACKERS[name]}: {install_command(name)}")
    return unique


def read_run_info(folder: Path, *, is_in_sweep: bool) -> TrackedRunInfo:
    """Return the description of the run in a folder."""
    file = folder.resolve() / "scenario.yaml"
    settings = dict(_flatten_settings(parse(file.read_text(encoding="utf-8"), str(file)).data))
    return TrackedRunInfo(file.parent, file.parent.parent if is_in_sweep else None, file.stat().st_mtime, settings)


def start_tracker(name: str, info: TrackedRunInfo) -> Tracker:
    """Add a run to a tracker."""
    tracker: Tracker = import_module(f"psgdsim.runs.tracking.{name}").Run(info)
    return tracker


def _flatten_settings(data: Mapping[str, Any], path: str = "") -> Iterator[tuple[str, bool | int | float | str]]:
    for key, value in data.items():
        if isinstance(value, Mapping):
            yield from _flatten_settings(value, f"{path}{key}.")
        elif value is not None:
            yield f"{path}{key}", value if isinstance(value, bool | int | float | str) else as_yaml(value)
