"""The interface between `execute` and the workload of a run: a strategy or a user's script."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.trace import Outcome, ProgressCallback
from psgdsim.runs.folder import RunStart
from psgdsim.runs.results.live import LiveResultsWriter
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.experiment import Experiment

Mode = Literal["sim", "real"]


@dataclass
class ActiveRun:
    """A run whose folder exists.

    Attributes:
        experiment: the experiment; replaced if the program is known only after training, as for a script.
        start: the starting point.
        machines: the machines of a hosts file, if any.
        live: writes intermediate results.
        progress: called after every step.
    """

    experiment: Experiment
    start: RunStart
    machines: HostsFile | None
    live: LiveResultsWriter
    progress: ProgressCallback | None


class Workload(ABC):
    """The steps of a run that differ between strategies and scripts; `preflight.make_workload` chooses the subclass."""

    def __init__(self, scenario: Scenario, mode: Mode) -> None:
        self.scenario = scenario
        self.mode = mode

    @property
    @abstractmethod
    def loading_stage(self) -> str:
        """The name of the stage in which the inputs are read."""

    @abstractmethod
    def check(self, *, has_hosts: bool = False, is_for_slurm: bool = False) -> None:
        """Raise `ScenarioError` if the workload cannot run in this mode; start and write nothing."""

    @abstractmethod
    def dry_run(self) -> tuple[str, list[str]]:
        """Check as much as possible without training; return a short description, and messages for the user."""

    def set_up_process(self, _machines: HostsFile | None, /) -> AbstractContextManager[None]:
        """Return a context in which this process is configured for the run."""
        return nullcontext()

    def device_context(self, _experiment: Experiment, /) -> AbstractContextManager[None]:
        """Return a context in which this process uses only the devices that the ranks do not need."""
        return nullcontext()

    @abstractmethod
    def build(self, start: RunStart, /) -> Experiment:
        """Load the inputs, and return the experiment as far as it is known before training."""

    def describe(self, _experiment: Experiment, /) -> list[str]:
        """Return the lines that are shown before training."""
        return []

    @abstractmethod
    def mode_warnings(self) -> Iterator[Diagnostic]:
        """Yield a warning for each setting that this mode does not follow."""

    @abstractmethod
    def train(self, run: ActiveRun) -> Outcome:
        """Train, and return the outcome with the error of a failed run."""

    @abstractmethod
    def finalize(self, run: ActiveRun, outcome: Outcome, wall: float) -> dict[str, Any]:
        """Make the last checks of the outcome of `train`, and return the summary; `wall` is the wall time [s]."""

    @abstractmethod
    def retime(self, folder: Path, /) -> tuple[Experiment, Outcome]:
        """Simulate the time of the finished run in a folder with this scenario's settings; write nothing."""

    @abstractmethod
    def can_share_values(self) -> bool:
        """Return whether the simulation's values also serve scenarios that differ only in timing."""

    @abstractmethod
    def value_settings(self) -> dict[str, Any]:
        """Return the settings that the values depend on."""
