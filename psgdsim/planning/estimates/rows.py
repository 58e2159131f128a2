"""Simulate one method's scenario, and derive the figures of the method's row."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.estimates import failures
from psgdsim.planning.estimates.arguments import MAX_PERIOD
from psgdsim.planning.estimates.bandwidth import (
    UNLIMITED,
    RequiredBandwidth,
    at_bandwidth,
    required_bandwidth,
    slowest_links,
)
from psgdsim.planning.estimates.bottleneck import find_bottleneck
from psgdsim.planning.estimates.job import EstimateJob
from psgdsim.planning.estimates.memory import gpu_memory
from psgdsim.planning.estimates.methods import EXACT_METHODS, EstimateMethod
from psgdsim.planning.estimates.micro_batches import MicroBatchChooser, StepSetting
from psgdsim.planning.estimates.periods import has_period, required_period
from psgdsim.planning.estimates.simulations import StepSimulations
from psgdsim.planning.estimates.timer import MethodTimer, RecomputationChooser
from psgdsim.planning.libraries import library_name
from psgdsim.scenario.building.device_memory import shard_group_size
from psgdsim.scenario.experiment import Experiment

DAY: Final = 86_400


@dataclass(frozen=True)
class EstimateRow:
    """One method in an estimate. A figure that the job does not determine is None.

    Attributes:
        method: the method's name.
        seconds_per_step: in a long run, with the step's share of a round's exchange and of the wait for stragglers.
        utilisation: the share of that time in which a GPU computes gradients, including any recomputation.
        scenario: the method's scenario file.
        tokens_per_second: of all GPUs, between failures.
        days: for the given `tokens`; with `mtbf`, including checkpoints, lost work and restarts.
        memory: the peak on each GPU [byte]; if the method does not fit, the least that it needs.
        fits: whether `memory` is within the GPU's memory; None if the activations are unknown and the rest fits.
        bandwidth_for_90: the slowest links' bandwidth for a utilisation of 0.9 [bit/s]; None if none is enough.
        max_utilisation: in that case, the utilisation if the slowest links had no limit.
        library: the library that ships the method; None for research code.
        break_even: how many times the baseline's steps the method may need, and still end first.
        over: the utilisation at each value of `over`.
        memory_parts: `memory` by `state`, `method` and `gathered`; with tokens also `activations`, `logits`, `runtime`.
        is_tight: whether `memory` is in the last 15 % of the GPU's memory, so that the job may run out of it.
        micro_batch: the samples that a GPU computes at once.
        max_micro_batch: the most that fit.
        recomputes: whether the row recomputes activations.
        needs_recomputation: whether it would not fit otherwise.
        bound_by: `compute` from a utilisation of 0.9 on; otherwise the limit that costs the most time.
        period: the local steps per round, if the method has any.
        period_for_90: the shortest period for a utilisation of 0.9; None if none is enough.
        efficiency: with `mtbf`, the share of `tokens_per_second` that remains if each failure restarts the job.
        checkpoint_steps: the best number of steps between its checkpoints.
        elastic_efficiency: the share that remains if the other islands continue instead.
        elastic_days: the days of that job.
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
    memory_parts: Mapping[str, int] = field(default_factory=dict)
    is_tight: bool = False
    micro_batch: int | None = None
    max_micro_batch: int | None = None
    recomputes: bool = False
    needs_recomputation: bool = False
    bound_by: str | None = None
    period: int | None = None
    period_for_90: int | None = None
    efficiency: float | None = None
    checkpoint_steps: int | None = None
    elastic_efficiency: float | None = None
    elastic_days: float | None = None


class TimedMethod(NamedTuple):
    """A row whose scenario has no folder yet, and the scenarios to write for it, by file name."""

    row: EstimateRow
    scenarios: dict[str, dict[str, Any]]


def compute_row(
    job: EstimateJob,
    plain: Experiment,
    method: EstimateMethod,
    *,
    tokens: int | None,
    axis: PlanAxis,
    runs: StepSimulations,
) -> TimedMethod:
    """Return a method's row without the break-even.

    Args:
        job: the job.
        plain: the job with plain all-reduce.
        method: the method.
        tokens: the token count of the whole training.
        axis: the further values at which to find the utilisation.
        runs: the simulations that all rows share.
    """
    chooser = micro_batch_chooser(job, plain, method)
    settings = chooser.candidates()
    timer = _row_timer(job, method, settings, runs)
    chosen = timer.fastest()
    step = chosen.step()
    speed = None if job.tokens is None else job.tokens / step.seconds
    need = _find_bandwidth(timer)
    row = EstimateRow(
        method=method.name,
        seconds_per_step=step.seconds,
        utilisation=step.utilisation,
        scenario=Path(f"{method.slug}.yaml"),
        tokens_per_second=speed,
        days=tokens / speed / DAY if tokens and speed else None,
        bandwidth_for_90=need.bandwidth,
        max_utilisation=need.max_utilisation,
        library=library_name(chosen.scenario),
        over={value: _utilisation_with(timer, f"{axis.key}={value}") for value in axis.values if axis.key},
        bound_by=find_bottleneck(chosen),
        period=chosen.period if has_period(chosen) else None,
        period_for_90=required_period(timer.at_target(period=MAX_PERIOD)) if has_period(chosen) else None,
        **chooser.fit(settings[0 if chosen is timer.default else 1])._asdict(),
    )
    keys = dict(chosen.keys)
    if job.stragglers is not None:
        keys["compute"] = job.stragglers.compute_keys(chosen.experiment)
    return _with_failures(row, keys, chosen) if job.has_failures else TimedMethod(row, {row.scenario.name: keys})


def micro_batch_chooser(job: EstimateJob, plain: Experiment, method: EstimateMethod) -> MicroBatchChooser:
    """Return the chooser of a method's micro-batches; `plain` is the job with plain all-reduce."""
    resolved = scenario.read(method.keys(job))
    rows = plain.task.global_rows
    context = None if job.tokens is None or job.is_measured else job.tokens / rows
    device = plain.compute.device
    return MicroBatchChooser(
        gpu_memory(resolved, plain.task, context),
        device.memory if device else None,
        rows / plain.world_size,
        StepSetting(resolved.strategy.build().steps.accumulation, job.recomputes),
        job.open_settings - {"accumulation"} if method.has_own_accumulation else job.open_settings,
    )


def _row_timer(
    job: EstimateJob, method: EstimateMethod, settings: Sequence[StepSetting], runs: StepSimulations
) -> RecomputationChooser:
    default = MethodTimer(method.keys(job, settings[0]), job.stragglers, runs)
    can_save_gathers = len(settings) > 1 and shard_group_size(default.scenario) > 1
    return RecomputationChooser(default, method.keys(job, settings[1]) if can_save_gathers else None)


def _utilisation_with(timer: RecomputationChooser, override: str) -> float:
    return timer.fastest(override).step(override).utilisation


def _find_bandwidth(timer: RecomputationChooser) -> RequiredBandwidth:
    if (links := slowest_links(timer.default.scenario)) is None:
        return RequiredBandwidth()
    searched = timer.at_target(*at_bandwidth(links, UNLIMITED))
    return required_bandwidth(
        lambda rate: searched.step(*at_bandwidth(links, rate)).utilisation, 1 / links.start, searched.step().utilisation
    )


def _with_failures(row: EstimateRow, keys: dict[str, Any], timer: MethodTimer) -> TimedMethod:
    """Add the cost of restarts to a row, and that of elastic islands with their own scenario."""

    def saving(cost: failures.RecoveryCost) -> dict[str, Any]:
        return keys | {"checkpoint": keys["checkpoint"] | {"every": f"{cost.checkpoint_steps} steps"}}

    days = row.days
    restarting = failures.restart_cost(timer)
    scenarios = {row.scenario.name: saving(restarting)}
    row = replace(row, days=days and days / restarting.efficiency, **restarting._asdict())
    if failures.can_be_elastic(timer.scenario):
        elastic = failures.elastic_cost(timer)
        scenarios[elastic_file(row).name] = failures.elastic_keys(saving(elastic or restarting))
        if elastic is not None:
            row = replace(row, elastic_efficiency=elastic.efficiency, elastic_days=days and days / elastic.efficiency)
    return TimedMethod(row, scenarios)


def elastic_file(row: EstimateRow) -> Path:
    """Return the file of a row's elastic scenario, which exists only with `mtbf` and several islands."""
    return row.scenario.with_stem(f"{row.scenario.stem}_elastic")


def seconds_with_restarts(row: EstimateRow) -> float:
    """Return the mean time per step that counts [s]."""
    return row.seconds_per_step / (row.efficiency or 1.0)


def baseline_row(rows: Sequence[EstimateRow]) -> EstimateRow | None:
    """Return the fastest exact method, preferring methods that fit in memory."""
    exact = [row for row in rows if row.method in EXACT_METHODS]
    return min(exact, key=lambda row: (row.fits is False, seconds_with_restarts(row)), default=None)


def fastest_row(rows: Sequence[EstimateRow]) -> EstimateRow:
    """Return the fastest method, preferring methods that fit in memory."""
    return min(rows, key=lambda row: (row.fits is False, seconds_with_restarts(row)))


def with_break_even(rows: Sequence[EstimateRow]) -> list[EstimateRow]:
    """Return the rows, each compared with the baseline."""
    if (baseline := baseline_row(rows)) is None:
        return list(rows)
    return [replace(row, break_even=seconds_with_restarts(baseline) / seconds_with_restarts(row)) for row in rows]
