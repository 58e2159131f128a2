"""Simulate one method's scenario, and derive the figures of the method's row."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from psgdsim import scenario
from psgdsim.base.lazy import jax
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.estimates.bandwidth import RequiredBandwidth, required_bandwidth, slowest_links
from psgdsim.planning.estimates.job import EstimateJob
from psgdsim.planning.estimates.methods import EXACT_METHODS, EstimateMethod
from psgdsim.planning.libraries import library_name
from psgdsim.scenario.building.device_memory import shard_group_size
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.step_time import SteadyStep, StepTimer

DAY: Final = 86_400

STATE_COPIES: Final = {"diloco": 2, "streaming_diloco": 2, "sparse_loco": 2, "error_feedback": 1}
"""The float32 copies of the model in the state of a strategy or a codec."""


@dataclass(frozen=True)
class EstimateRow:
    """One method in an estimate. A figure that the job does not determine is None.

    Attributes:
        method: the method's name.
        seconds_per_step: in a long run, with the step's share of a round's exchange.
        utilisation: the share of that time in which a GPU computes gradients.
        scenario: the method's scenario file.
        tokens_per_second: of all GPUs.
        days: for the given `tokens`.
        memory: the state of the model, the optimizer and the method on each GPU, without activations [byte].
        fits: whether `memory` is within the GPU's memory.
        bandwidth_for_90: the slowest links' bandwidth for a utilisation of 0.9 [bit/s]; None if none is enough.
        max_utilisation: in that case, the utilisation if the slowest links had no limit.
        library: the library that ships the method; None for research code.
        break_even: how many times the baseline's steps the method may need, and still end first.
        over: the utilisation at each value of `over`.
    """

    method: str
    seconds_per_step: float
    utilisation: float
    scenario: Path
    tokens_per_second: float | None
    days: float | None
    memory: int
    fits: bool | None
    bandwidth_for_90: float | None
    max_utilisation: float | None
    library: str | None
    break_even: float | None = None
    over: Mapping[str, float] = field(default_factory=dict)


class _StepSimulator:
    """The simulations of one scenario on several networks."""

    def __init__(self, keys: Mapping[str, Any]) -> None:
        self._keys = keys
        self._timer = StepTimer(is_rough=True)
        self.scenario = scenario.read(keys)
        self.experiment = self._timer.experiment(self.scenario)

    def step(self, *overrides: str) -> SteadyStep:
        return self._timer(scenario.read(self._keys, overrides))

    def find_bandwidth(self, utilisation: float) -> RequiredBandwidth:
        links = slowest_links(self.scenario)
        if links is None or self.scenario.hosts.num_hosts(self.scenario.num_ranks) == 1:
            return RequiredBandwidth()
        return required_bandwidth(
            lambda rate: self.step(*links.overrides(1 / rate, digits=6)).utilisation, 1 / links.start, utilisation
        )


def compute_row(
    job: EstimateJob, method: EstimateMethod, file: Path, tokens: int | None, axis: PlanAxis
) -> EstimateRow:
    """Return a method's row without the break-even; `tokens` is the token count of the whole training."""
    runs = _StepSimulator(method.keys(job))
    step = runs.step()
    speed = None if job.tokens is None else job.tokens / step.seconds
    memory = _memory_nbytes(runs.experiment)
    need = runs.find_bandwidth(step.utilisation)
    return EstimateRow(
        method=method.name,
        seconds_per_step=step.seconds,
        utilisation=step.utilisation,
        scenario=file,
        tokens_per_second=speed,
        days=tokens / speed / DAY if tokens and speed else None,
        memory=memory,
        fits=fits_in_memory(runs.experiment, memory),
        bandwidth_for_90=need.bandwidth,
        max_utilisation=need.max_utilisation,
        library=library_name(runs.scenario),
        over={value: runs.step(f"{axis.key}={value}").utilisation for value in axis.values if axis.key},
    )


def _memory_nbytes(experiment: Experiment) -> int:
    copies = sum(STATE_COPIES.get(part.kind, 0) for part in (experiment.scenario.strategy, experiment.scenario.codec))
    trained = sum(int(leaf.size) for leaf in jax.tree.leaves(experiment.task.backward.shapes))
    return experiment.memory.total + 4 * copies * trained // shard_group_size(experiment.scenario)


def fits_in_memory(experiment: Experiment, nbytes: int) -> bool | None:
    """Return whether a worker's device has this much memory; None if that is unknown."""
    device = experiment.compute.device
    return None if device is None or device.memory is None else nbytes <= device.memory


def baseline_row(rows: Sequence[EstimateRow]) -> EstimateRow | None:
    """Return the fastest exact method, preferring methods that fit in memory."""
    exact = [row for row in rows if row.method in EXACT_METHODS]
    return min(exact, key=lambda row: (row.fits is False, row.seconds_per_step), default=None)


def with_break_even(rows: Sequence[EstimateRow]) -> list[EstimateRow]:
    """Return the rows, each compared with the baseline."""
    if (baseline := baseline_row(rows)) is None:
        return list(rows)
    return [replace(row, break_even=baseline.seconds_per_step / row.seconds_per_step) for row in rows]
