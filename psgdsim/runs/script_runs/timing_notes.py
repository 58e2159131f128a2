"""Notes on how a simulated script is timed: the device, and what is left out."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from psgdsim.base.units import time_text
from psgdsim.core.compute_times.speeds import DeviceSpeeds
from psgdsim.runs.script_runs.clock import TimedRecord, device_speeds
from psgdsim.scenario import Scenario
from psgdsim.scenario.script import named_gpu, script_backend, visible_gpu
from psgdsim.scripts.record import BatchLoad, Compute, RankRecord, ScriptRecord, entries_of_type
from psgdsim.scripts.timing.work import host_time, slow_loader_seconds

NOTABLE_TIME_SHARE: Final = 0.05
"""The share of a step's time that warrants a note."""


def timing_notes(scenario: Scenario, record: ScriptRecord, timed: TimedRecord) -> Iterator[str]:
    """Yield a line for each unusual assumption about a simulated script's time; the summary has the usual ones."""
    yield from _gpu_notes(scenario, record)
    speeds, seconds = device_speeds(scenario, record), timed.experiment.compute.mean
    if speeds is None:
        return
    worker = record.ranks[record.copies[record.workers[0]]]
    if scenario.compute.build().flop_rate is None:
        yield from _loader_notes(worker, seconds)
        return
    if not speeds.peaks:
        yield f"compute: a step takes {seconds:.3g} s: {_rates_text(scenario, record, speeds)}"
    yield from _host_notes(worker, speeds, seconds)


def assumed_times(scenario: Scenario, record: ScriptRecord, timed: TimedRecord) -> dict[str, str]:
    """Return what a simulated script adds to the summary's `assumed`."""
    compute = scenario.compute.build()
    assumed: dict[str, str] = {"backend": script_backend(scenario)}
    if compute.is_measured:
        assumed["compute"] = f"{time_text(timed.experiment.compute.mean)} on this machine, the watcher included"
    loader_seconds = max(map(slow_loader_seconds, record.ranks))
    if loader_seconds and compute.flop_rate is not None:
        assumed["loader"] = f"{time_text(loader_seconds)} of this machine's time per step, divided among its workers"
    return assumed


def other_gpu_warning(scenario: Scenario, record: ScriptRecord) -> str | None:
    """Warn if a record is timed on another GPU than the script has seen."""
    sheet = visible_gpu(scenario)
    if not record.gpu or sheet is None or sheet.name == record.gpu:
        return None
    return f"script: its record is of the {record.gpu}; on the {sheet.name} it may choose other types or sizes"


def _gpu_notes(scenario: Scenario, record: ScriptRecord) -> Iterator[str]:
    if warning := other_gpu_warning(scenario, record):
        yield warning
    elif record.gpu and named_gpu(scenario) and not any(rank.uses_gpu for rank in record.ranks):
        yield f"script: it keeps its tensors on the CPU, and is timed as if they were on the {record.gpu}"


def _rates_text(scenario: Scenario, record: ScriptRecord, speeds: DeviceSpeeds) -> str:
    text = (
        f"products at {speeds.rate / 1e12:.3g} TFLOP/s whatever their type, "
        f"memory at {speeds.memory_bandwidth / 1e9:.4g} GB/s, {speeds.launch_time * 1e6:g} us per kernel"
    )
    lacks_types = not record.has_number_types and named_gpu(scenario)
    return f"{text}; the record has no number types, so run the script again" if lacks_types else text


def _host_notes(worker: RankRecord, speeds: DeviceSpeeds, step_seconds: float) -> Iterator[str]:
    computes = entries_of_type(worker.usual_pattern, Compute)
    nbytes = sum(compute.host.copied_nbytes + compute.host.overlapped_nbytes for compute in computes)
    if nbytes / speeds.host_link > NOTABLE_TIME_SHARE * step_seconds:
        yield (
            f"compute: a step copies {nbytes / 1e6:,.1f} MB between host and GPU, "
            f"in {nbytes / speeds.host_link:.3g} s at {speeds.host_link / 1e9:.3g} GB/s"
        )
    if (seconds := sum(host_time(speeds, compute) for compute in computes)) > NOTABLE_TIME_SHARE * step_seconds:
        yield (
            f"compute: work on the host takes {seconds:.3g} s of a step, at an assumed "
            f"{speeds.host_bandwidth / 1e9:.3g} GB/s and {speeds.host_rate / 1e12:.3g} TFLOP/s"
        )


def _loader_notes(worker: RankRecord, step_seconds: float) -> Iterator[str]:
    seconds = slow_loader_seconds(worker)
    if seconds > NOTABLE_TIME_SHARE * step_seconds:
        [load, *_] = entries_of_type(worker.usual_pattern, BatchLoad)
        yield (
            f"script: the loader at {worker.lines[load.line].place} needs {seconds:.2g} s per step on this "
            "machine; the stated compute time must include any wait for it"
        )
