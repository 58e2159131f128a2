"""The notes and assumptions below an estimate's table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from psgdsim import scenario
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system import shell
from psgdsim.base.units import time_text
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.estimates import figure
from psgdsim.planning.estimates.arguments import option_name
from psgdsim.planning.estimates.bandwidth import is_by_site, slowest_links
from psgdsim.planning.estimates.failures import describe_failures
from psgdsim.planning.estimates.job import EstimateJob
from psgdsim.planning.estimates.memory import model_shape
from psgdsim.planning.estimates.methods import compute_seconds
from psgdsim.planning.estimates.rows import EstimateRow, baseline_row, elastic_file, fastest_row
from psgdsim.report.units import bytes_text
from psgdsim.scenario.experiment import Experiment

DATA_SHEET_ERROR: Final = (
    "Error to expect from data sheets: 11 % in the median on A100 and H100 clusters, from 72 % too fast to 43 % too "
    "slow; for memory 7 %."
)
CLOUD_ERROR: Final = "On ordinary cloud networks, real steps took twice as long in the median, and up to 5 times."
"""Both from `benchmarks/estimates.py`."""


def notes(job: EstimateJob, experiment: Experiment, rows: Sequence[EstimateRow], axis: PlanAxis) -> Iterator[str]:
    """Yield the paragraphs below the table."""
    if job.cluster is not None and (warning := job.cluster.warning()):
        yield Diagnostic("uncertain-time", warning)
    caution = "This predicts time, not quality: methods that send less may need more steps."
    yield f"{caution} {_break_even_note(rows)}".strip()
    yield f"Utilisation is the share of a step spent computing. {_bandwidth_note(experiment, rows)}".strip()
    yield from _memory_notes(rows)
    if job.has_failures:
        yield _failure_note(rows)
    if job.is_measured:
        yield f"{CLOUD_ERROR} Give the bandwidth that you measure."
    elif "fit" not in job.assumptions:
        yield f"{DATA_SHEET_ERROR} {CLOUD_ERROR} {option_name('steps')} calibrates with your own step times."
    file = fastest_row(rows).scenario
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
    setting = ".".join(next(iter(links.keys)).split(".")[:2])
    scope = "that each site needs for" if is_by_site(links) else "at which it reaches"
    period = ", or the period on the present links" if any(row.period for row in rows) else ""
    note = f"The second table has the {setting} {scope} 90 %{period}."
    if is_limited:
        note += ' "Never" means that another limit keeps it below that.'
    return note


def _memory_notes(rows: Sequence[EstimateRow]) -> Iterator[str]:
    if any(row.is_tight for row in rows):
        yield '"Tight" is in the last 15 % of the memory, where a job may run out of memory.'
    if any(row.fits is False for row in rows):
        yield "A method that does not fit shows the least memory that it needs, and its time on a larger GPU."


def _failure_note(rows: Sequence[EstimateRow]) -> str:
    note = (
        "The last table has the share of the throughput that failures leave. Days and break-even are those with "
        "restarts. Elastic islands continue without a lost one, and wait while it copies their state."
    )
    if unknown := [row.method for row in rows if row.elastic_efficiency is None and elastic_file(row).exists()]:
        note += f" With {'; '.join(unknown)}, failures overlap too often to calculate; run its elastic scenario."
    if any((row.elastic_efficiency or 0) > 1 for row in rows):
        note += " Above 100 %, the others train on more tokens without an island than with it; try fewer sites."
    return note


def omission_notes(reasons: Mapping[str, str]) -> Iterator[str]:
    """Yield the methods that are left out, grouped by reason."""
    for reason in dict.fromkeys(reasons.values()):
        yield f"Left out: {'; '.join(name for name, other in reasons.items() if other == reason)}: {reason}."


def work_assumptions(job: EstimateJob, experiment: Experiment) -> dict[str, str]:
    """Return the assumptions about a step's batch, time and memory."""
    return {
        **_describe_trained_part(experiment),
        "batch": _describe_batch(job, experiment),
        "compute": _describe_compute(job, experiment),
        "memory": _describe_memory(job, experiment),
    }


def disturbance_assumptions(job: EstimateJob) -> dict[str, str]:
    """Return the assumptions about stragglers and failures."""
    stated = {"stragglers": job.stragglers.describe()} if job.stragglers else {}
    return stated | ({"failures": describe_failures(scenario.read(job.keys))} if job.has_failures else {})


def _describe_trained_part(experiment: Experiment) -> dict[str, str]:
    prepared = experiment.task.model.setup.prepared
    if prepared is None or not prepared.num_frozen:
        return {}
    return {"trained": f"{prepared.num_trained:,} parameters; the other {prepared.num_frozen:,} are frozen."}


def _describe_batch(job: EstimateJob, experiment: Experiment) -> str:
    task = experiment.task
    if job.is_measured and job.tokens is None:
        return f"That of the measured step; {option_name('batch_size')} and {option_name('context')} give tokens/s."
    rows = f"{task.global_rows / experiment.world_size:g}"
    parts = f"in {task.accumulation} micro-batches" if task.accumulation > 1 else "at once"
    if "accumulation" in job.open_settings:
        parts = "in the fewest micro-batches that fit"
    if job.tokens is None:
        return f"{rows} samples per worker, {parts}."
    options = f" ({', '.join(map(option_name, ('batch_size', 'context', 'accumulation')))})" if job.cluster else ""
    context = job.tokens // task.global_rows
    return f"{job.tokens:,} tokens per step; each GPU computes {rows} x {context:,} {parts}{options}."


def _describe_compute(job: EstimateJob, experiment: Experiment) -> str:
    has_time = experiment.has_codec_device or experiment.codec_rate is not None
    codecs = f"Codecs take {'' if has_time else 'no '}time."
    if job.is_measured:
        return (
            f"A step takes {time_text(compute_seconds(experiment))} ({option_name('step_time')}), including all "
            f"traffic within an island; only rows without islands add that.{_describe_speeds(experiment)} {codecs}"
        )
    if (reason := experiment.batch_time_reason) is None:
        line = f"A batch takes {time_text(compute_seconds(experiment))}."
    else:
        option = f" ({option_name('mfu')})" if job.cluster else ""
        line = f"A batch takes {reason.size}, {reason.speed}{option}."
    line += _describe_speeds(experiment)
    if "recompute" in job.open_settings:
        line += f" Recomputation adds a quarter of a full gradient ({option_name('recompute')})."
    return f"{line} {codecs} No tensor, pipeline or expert parallelism."


def _describe_speeds(experiment: Experiment) -> str:
    speeds = [kind.speed for kind in experiment.scenario.hosts.kinds]
    if len(set(speeds)) < 2:
        return ""
    times = ", ".join(time_text(compute_seconds(experiment) / speed) for speed in speeds)
    return f" By site that is {times}, and the faster ones wait."


def _describe_memory(job: EstimateJob, experiment: Experiment) -> str:
    device = experiment.compute.device
    has_several_kinds = job.cluster is not None and len({site.gpu for site in job.cluster.sites}) > 1
    gpu = "The smallest GPU" if has_several_kinds else "A GPU"
    capacity = f"{gpu} has {bytes_text(device.memory)}. " if device and device.memory else ""
    state = (
        f"Parameters, gradients, gathered layers, and the state of {experiment.scenario.optimizer.kind} and the method"
    )
    if job.tokens is None or job.is_measured:
        return f"{capacity}{state}. The activations are unknown, and come on top."
    shape = model_shape(experiment.scenario, experiment.task)
    loss = "with" if shape.has_fused_loss else "without"
    assumed = "" if experiment.scenario.model.parameters["vocabulary"] else " (assumed; model.vocabulary)"
    return (
        f"{capacity}{state}; 16-bit activations of {shape.layers} blocks of width {shape.width}, with flash attention; "
        f"the logits of a vocabulary of {shape.vocabulary:,}{assumed}, {loss} a fused loss (model.fused_loss)."
    )
