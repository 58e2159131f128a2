"""The notes and assumptions below an estimate's table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system import shell
from psgdsim.base.units import time_text
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.estimates import figure
from psgdsim.planning.estimates.arguments import option_name
from psgdsim.planning.estimates.bandwidth import slowest_links
from psgdsim.planning.estimates.job import EstimateJob
from psgdsim.planning.estimates.methods import compute_seconds
from psgdsim.planning.estimates.rows import EstimateRow, baseline_row
from psgdsim.report.units import bytes_text
from psgdsim.scenario.experiment import Experiment

EXPECTED_ERROR_NOTE: Final = (
    "Error to expect from data sheets: 8 % in the median on A100 and H100 clusters, from 39 % too fast to 77 % too "
    "slow. On ordinary cloud networks, real steps took twice as long in the median, and up to 5 times."
)
"""From `benchmarks/estimates.py`."""


def notes(job: EstimateJob, experiment: Experiment, rows: Sequence[EstimateRow], axis: PlanAxis) -> Iterator[str]:
    """Yield the paragraphs below the table."""
    if job.cluster and "fit" not in job.assumptions and (warning := job.cluster.warning()):
        yield Diagnostic("uncertain-time", warning)
    caution = "This predicts time, not quality: methods that send less may need more steps."
    yield f"{caution} {_break_even_note(rows)}".strip()
    yield f"Utilisation is the share of a step spent computing. {_bandwidth_note(experiment, rows)}".strip()
    if "fit" not in job.assumptions:
        yield f"{EXPECTED_ERROR_NOTE} {option_name('steps')} calibrates with your own step times."
    file = min(rows, key=lambda row: row.seconds_per_step).scenario
    command = cli_or_python(f"psgdsim run {shell.quote(file)}", f"psgdsim.run({str(file)!r})")
    yield f"Each row has a scenario to edit and run: {command}"
    if axis.key:
        yield f"The plot is {file.with_name(figure.FILES[0])}"


def _break_even_note(rows: Sequence[EstimateRow]) -> str:
    if (baseline := baseline_row(rows)) is None:
        return ""
    return f"With a break-even of 2, a method beats {baseline.method} unless it needs twice as many steps."


def _bandwidth_note(experiment: Experiment, rows: Sequence[EstimateRow]) -> str:
    links = slowest_links(experiment.scenario)
    is_limited = any(row.max_utilisation is not None for row in rows)
    if links is None or not (is_limited or any(row.bandwidth_for_90 is not None for row in rows)):
        return ""
    note = f"The second table has the {next(iter(links.keys))} at which it reaches 90 %."
    if is_limited:
        note += ' "Never" means that latency, other links or the codec keep it below that.'
    return note


def omission_notes(reasons: Mapping[str, str]) -> Iterator[str]:
    """Yield the methods that are left out, grouped by reason."""
    for reason in dict.fromkeys(reasons.values()):
        yield f"Left out: {'; '.join(name for name, other in reasons.items() if other == reason)}: {reason}."


def work_assumptions(job: EstimateJob, experiment: Experiment) -> dict[str, str]:
    """Return the assumptions about a step's batch, time and memory."""
    return {
        "batch": _describe_batch(job, experiment),
        "compute": _describe_compute(job, experiment),
        "memory": _describe_memory(experiment),
    }


def _describe_batch(job: EstimateJob, experiment: Experiment) -> str:
    task = experiment.task
    rows = f"{task.global_rows / experiment.world_size:g}"
    parts = f"in {task.accumulation} micro-batches" if task.accumulation > 1 else "at once"
    if job.tokens is None:
        return f"{rows} samples per worker, {parts}."
    options = f" ({', '.join(map(option_name, ('batch_size', 'context', 'accumulation')))})" if job.cluster else ""
    return (
        f"{job.tokens:,} tokens per step; a GPU computes {rows} x {job.tokens // task.global_rows:,} {parts}{options}."
    )


def _describe_compute(job: EstimateJob, experiment: Experiment) -> str:
    if (reason := experiment.batch_time_reason) is None:
        line = f"A batch takes {time_text(compute_seconds(experiment))}."
    else:
        option = f" ({option_name('mfu')})" if job.cluster else ""
        line = f"A batch takes {reason.size}, {reason.speed}{option}."
    has_time = experiment.codec_device is not None or experiment.scenario.codec_rate is not None
    return f"{line} Codecs take {'' if has_time else 'no '}time. No tensor, pipeline or expert parallelism."


def _describe_memory(experiment: Experiment) -> str:
    device = experiment.compute.device
    of_device = f"; a GPU has {bytes_text(device.memory)}" if device and device.memory else ""
    state = f"the state of {experiment.scenario.optimizer.kind} and of the method"
    return f"Parameters, gradients, and {state}{of_device}. Activations need more."
