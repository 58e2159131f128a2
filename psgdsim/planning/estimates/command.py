"""Make an estimate: determine the job, then write and time each method's scenario."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, cast

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError, ScenarioError, first_line
from psgdsim.base.output.log import log_progress
from psgdsim.planning.arguments import read_over
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.estimates import figure, files, notes
from psgdsim.planning.estimates.arguments import argument_error, option_name, read_tokens, split_by_site
from psgdsim.planning.estimates.bandwidth import slowest_links
from psgdsim.planning.estimates.calibration import calibrate_job
from psgdsim.planning.estimates.cluster import ClusterOptions, read_cluster
from psgdsim.planning.estimates.failures import failure_keys
from psgdsim.planning.estimates.job import EstimateJob, is_scenario, job_from_options, job_from_scenario
from psgdsim.planning.estimates.methods import (
    USER_METHOD,
    EstimateMethod,
    MethodShortlist,
    compute_seconds,
    find_method,
    method_slug,
    override_method,
)
from psgdsim.planning.estimates.models import read_model
from psgdsim.planning.estimates.result import Estimate
from psgdsim.planning.estimates.rows import EstimateRow, TimedMethod, compute_row, micro_batch_chooser, with_break_even
from psgdsim.planning.estimates.simulations import StepSimulations
from psgdsim.planning.estimates.stragglers import read_stragglers
from psgdsim.planning.estimates.work import WorkOptions
from psgdsim.report.fidelity.job.steps import Steps
from psgdsim.runs.console import console
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.keywords import explains_keywords
from psgdsim.scenario.load import Source
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.reading.overrides import Overrides, to_assignments, top_level_key
from psgdsim.sim.gc_tuning import reduced_gc

Over = str | Sequence[str] | Mapping[str, str | Sequence[Any]]


class _Disturbances(NamedTuple):
    stragglers: object
    mtbf: object


@explains_keywords
@pins_digests
def estimate(
    model: Source | float,
    *,
    sites: int | None = None,
    gpus: int | str | Sequence[int] | None = None,
    device: str | Sequence[str] | None = None,
    tflops: float | str | Sequence[float] | None = None,
    memory: str | Sequence[str] | None = None,
    bandwidth: str | Sequence[str] | None = None,
    latency: str | None = None,
    gpus_per_machine: int | None = None,
    local_bandwidth: str | None = None,
    tcp: str | None = None,
    context: int | None = None,
    batch_size: int | None = None,
    global_batch_size: int | None = None,
    accumulation: int | None = None,
    recompute: bool | None = None,
    mfu: float | None = None,
    step_time: str | Sequence[str] | None = None,
    lora: int | None = None,
    stragglers: str | float | None = None,
    mtbf: str | None = None,
    tokens: str | float | None = None,
    island: int | None = None,
    period: int | None = None,
    methods: str | Sequence[str] = (),
    steps: Steps | None = None,
    measured_with: str | None = None,
    over: Over | None = None,
    overrides: Overrides = (),
    out: str | os.PathLike[str] | None = None,
    quiet: bool = False,
    progress: bool | None = None,
    announce: Callable[[str], None] | None = None,
) -> Estimate:
    """Simulate the steady step of a large job with each usual method. Nothing is trained, so no loss is predicted.

    Args:
        model: a size such as `"8B"`, a `config.json` or its folder, a name on the Hugging Face hub, or a scenario. A
            scenario replaces the arguments from `sites` to `mtbf`.
        sites: the number of data centres; by default 1, or as many as `gpus`, `device` or `bandwidth` list.
        gpus: in each site; 8 by default. This, the next four and `step_time` take a list with a value for each site.
        device: as in `compute: flops`, or the driver's name; `h100` by default.
        tflops: instead of `device`, a GPU's peak for dense 16-bit matrices, in TFLOP/s.
        memory: a GPU's memory, such as `"48 GB"`; by default that of `device`.
        bandwidth: of each site's link, by default 10 Gbit/s; with one site, of each machine's, by default 400 Gbit/s.
        latency: one way between sites, by default 20 ms; with one site, between machines, by default 5 us.
        gpus_per_machine: by default 8, or the closest divisor of `gpus` below.
        local_bandwidth: with several sites, the bandwidth of each machine's link; 400 Gbit/s by default.
        tcp: a preset of `network.tcp`; by default NCCL's streams and windows on long links.
        context: the tokens of a sequence; by default 4,096, or the model's limit if that is less.
        batch_size: sequences per GPU and step; by default enough for 16,384 tokens.
        global_batch_size: sequences per step on all GPUs, instead.
        accumulation: micro-batches per step; by default the fewest with which each method fits.
        recompute: whether to recompute activations; by default where a method needs that, or gains time by it.
        mfu: the share of peak FLOP/s that a GPU reaches while computing; by default the device's usual value.
        step_time: the measured time of an island's step, such as `"350 ms"`, in place of a count of operations. It
            includes the traffic within the island, so the model may be anything.
        lora: the rank of adapters on all linear layers; all other parameters are frozen.
        stragglers: the share of each GPU's steps that are slow, and their factor, such as `"1%x2"`.
        mtbf: the mean time between the failures of one GPU, such as `"2000 d"`.
        tokens: the length of the training, such as `"15T"`, to estimate the duration in days.
        island: the GPUs that share one model in HSDP and DiLoCo; by default a site, or the fewest machines with room.
        period: local steps per round; by default 100, and 15 for SparseLoCo.
        methods: the rows to compute, such as `["HSDP", "DiLoCo"]`; by default all.
        steps: measured steps of this job on other numbers of GPUs, as in `fit_steps`, to calibrate the estimate.
        measured_with: the method of the measured steps; by default the scenario's, or DDP, or FSDP if DDP does not fit.
        over: bandwidths for `Estimate.plot`, such as `"1 Gbit/s..1 Tbit/s"`, or another key's values, as in `plan`.
        overrides: changes to the scenario of all rows, as in `run`. Overrides of the strategy or the codec add a
            changed row for each of `methods`, or else a changed row of plain `all_reduce`.
        out: the folder for the scenarios; by default `runs/NAME-estimate`.
        quiet: as in `run`.
        progress: as in `sweep`.
        announce: as in `run`; also called with a line for each method.

    Raises:
        PsgdsimError: an argument or the scenario is not valid, or no method can run the job.

    Example:
        >>> import psgdsim
        >>> table = psgdsim.estimate("8B", sites=4, gpus=16, bandwidth="10 Gbit/s")  # doctest: +SKIP
        >>> psgdsim.run(table["DiLoCo"].scenario)  # doctest: +SKIP
    """
    machines = ClusterOptions(
        sites, gpus, gpus_per_machine, device, tflops, memory, bandwidth, latency, local_bandwidth, tcp
    )
    work = WorkOptions(context, batch_size, global_batch_size, accumulation, recompute, mfu, step_time, lora)
    length = read_tokens(tokens)
    names = [methods] if isinstance(methods, str) else list(methods)
    job_changes, method_changes = _split_overrides(to_assignments(overrides), names)
    if measured_with is not None and steps is None:
        raise argument_error("measured_with", f"expected {option_name('steps')} beside it")
    if step_time is not None and steps is not None:
        raise argument_error("step_time", f"expected either it or {option_name('steps')}; got both")
    with console(quiet=quiet, announce=announce, progress=progress), reduced_gc(0):
        job = _build_job(model, machines, work, _Disturbances(stragglers, mtbf), job_changes)
        if steps is not None:
            job = _fit_measured_steps(job, steps, measured_with, island, period)
        experiment = _all_reduce_experiment(job)
        _check_job(job, experiment, length)
        axis = _read_axis(job, experiment, over)
        shortlist = MethodShortlist(job, experiment, island, period)
        selected = _select_methods(job, shortlist, names, method_changes)
        time_method = partial(compute_row, job, experiment, tokens=length, axis=axis, runs=StepSimulations())
        timed, left_out = _time_methods(selected, time_method)
    rows = _write_files(job, timed, axis, out)
    folder = rows[0].scenario.parent
    remarks = [*notes.omission_notes(left_out), *notes.notes(job, experiment, rows, axis)]
    assumed = {
        **job.assumptions,
        **notes.work_assumptions(job, experiment),
        **shortlist.assumptions([row.method for row in rows]),
        **notes.disturbance_assumptions(job),
    }
    if method_changes:
        assumed["changed"] = "; ".join(method_changes)
    return Estimate(job.title, rows, remarks, assumed, folder, axis)


def _split_overrides(overrides: Sequence[str], names: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the overrides into changes of the job and changes of the named methods."""
    are_usual = bool(names) and method_slug(USER_METHOD) not in map(method_slug, map(str, names))
    method_changes = [change for change in overrides if are_usual and top_level_key(change) in ("strategy", "codec")]
    return [change for change in overrides if change not in method_changes], method_changes


def _build_job(
    model: Source | float,
    machines: ClusterOptions,
    work: WorkOptions,
    disturbances: _Disturbances,
    overrides: Sequence[str],
) -> EstimateJob:
    if is_scenario(model):
        for name, value in (machines._asdict() | work._asdict() | disturbances._asdict()).items():
            if value is not None:
                raise argument_error(
                    name, f"expected none beside a scenario; change its keys with {option_name('overrides')}"
                )
        return job_from_scenario(cast(Source, model), overrides)
    cluster = read_cluster(machines, least_sites=len(split_by_site("step_time", work.step_time)))
    stragglers = read_stragglers(disturbances.stragglers)
    crashes = failure_keys(disturbances.mtbf, overrides)
    job = job_from_options(read_model(model, work.lora), cluster, work, overrides, crashes)
    return replace(job, stragglers=stragglers, has_failures=bool(crashes))


def _all_reduce_experiment(job: EstimateJob) -> Experiment:
    """Return the job with plain all-reduce, whose sizes and times decide the settings of the methods."""
    strategy = {"kind": "all_reduce", "accumulation": job.accumulation}
    return build(scenario.read(EstimateMethod("plain", strategy).keys(job)), time.perf_counter)


def _fit_measured_steps(
    job: EstimateJob, steps: Steps, name: str | None, island: int | None, period: int | None
) -> EstimateJob:
    log_progress("fitting the measured steps")
    experiment = _all_reduce_experiment(job)
    methods = MethodShortlist(job, experiment, island, period).methods()
    ddp = micro_batch_chooser(job, experiment, find_method(methods, "DDP", "measured_with"))
    usual = "FSDP" if ddp.fit(ddp.candidates()[0]).fits is False else "DDP"
    method = find_method(methods, name or (USER_METHOD if job.has_own_method else usual), "measured_with")
    # The measured job has run, so its time includes any recomputation that its micro-batches need.
    as_measured = replace(job, open_settings=job.open_settings - {"accumulation"})
    chooser = micro_batch_chooser(as_measured, experiment, method)
    needs_recomputation = chooser.fit(chooser.candidates()[0]).needs_recomputation
    return replace(calibrate_job(job, method, steps), recomputes=job.recomputes or needs_recomputation)


def _check_job(job: EstimateJob, experiment: Experiment, tokens: int | None) -> None:
    if not compute_seconds(experiment) > 0:
        raise ScenarioError("compute: expected the time of a batch, such as {kind: flops, device: h100}; got none")
    if job.stragglers is not None and experiment.scenario.compute.kind != "constant":
        raise argument_error("stragglers", f"expected a steady compute time; got {experiment.scenario.compute.kind!r}")
    if tokens and job.tokens is None and job.is_measured:
        options = f"{option_name('batch_size')} and {option_name('context')}"
        raise argument_error(
            "tokens", f"expected the measured step's {options} beside it; a context of 1 counts samples"
        )
    if tokens and job.tokens is None:
        raise argument_error(
            "tokens", "expected a scenario that counts tokens, with the context or tokens of compute: flops"
        )


def _read_axis(job: EstimateJob, experiment: Experiment, over: Over | None) -> PlanAxis:
    """Return the axis of `over`; values without a key are bandwidths of the slowest links."""
    if over is None:
        return PlanAxis()
    if not isinstance(over, Mapping):
        links = slowest_links(experiment.scenario)
        over = {".".join(next(iter(links.keys)).split(".")[:2]) if links else "topology.bandwidth": over}
    axis = read_over(over)
    if not axis.is_timing:
        raise argument_error(
            "over", f"expected a key of the network or of compute, such as topology.latency; got {axis.key}"
        )
    for value in axis.values:
        try:
            scenario.read(EstimateMethod("plain", {"kind": "all_reduce"}).keys(job), [f"{axis.key}={value}"])
        except ScenarioError as error:
            raise argument_error("over", str(error).replace(override_label(axis.key), axis.key)) from None
    return axis


def _select_methods(
    job: EstimateJob, shortlist: MethodShortlist, names: Sequence[str], overrides: Sequence[str]
) -> list[EstimateMethod]:
    methods = shortlist.methods()
    named = [find_method(methods, name, "methods") for name in names]
    wanted = [method for method in methods if method in named] or methods
    return wanted + [override_method(method, job, overrides) for method in wanted if overrides and not method.unfit]


def _time_methods(
    methods: Sequence[EstimateMethod], time_method: Callable[[EstimateMethod], TimedMethod]
) -> tuple[list[TimedMethod], dict[str, str]]:
    """Return the methods that can run the job, and the reason for each other one."""
    left_out = {method.name: method.unfit for method in methods if method.unfit}
    valid = [method for method in methods if not method.unfit]
    timed = []
    for num, method in enumerate(valid, start=1):
        log_progress(f"timing {method.name}, {num} of {len(valid)}")
        try:
            timed.append(time_method(method))
        except PsgdsimError as error:
            left_out[method.name] = first_line(error)
    if not timed:
        raise ScenarioError("no method can run this job; {}: {}".format(*next(iter(left_out.items()))))
    return timed, left_out


def _write_files(
    job: EstimateJob, timed: Sequence[TimedMethod], axis: PlanAxis, out: str | os.PathLike[str] | None
) -> list[EstimateRow]:
    """Write each method's scenarios and the plot, and return the finished rows."""
    texts = {
        name: files.scenario_text(job, row.method, keys) for row, scenarios in timed for name, keys in scenarios.items()
    }
    with files.writing_folder(job, texts, out) as folder:
        rows = with_break_even([replace(row, scenario=folder / row.scenario) for row, _ in timed])
        if axis.key:
            figure.save(job.title, rows, axis, folder)
    return rows
