"""Make an estimate: settle the job, write each method's scenario, and time it."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, cast

from psgdsim import scenario
from psgdsim.base.errors import Interrupted, PsgdsimError, ScenarioError
from psgdsim.base.log import log_progress
from psgdsim.planning.arguments import read_over
from psgdsim.planning.axis import Axis
from psgdsim.planning.estimates import figure, files, notes
from psgdsim.planning.estimates.arguments import option, read_tokens, refused
from psgdsim.planning.estimates.bandwidth import slowest_links
from psgdsim.planning.estimates.calibration import calibrated
from psgdsim.planning.estimates.cluster import ClusterOptions, read_cluster
from psgdsim.planning.estimates.job import Job, WorkOptions, is_scenario, job_of_options, job_of_scenario
from psgdsim.planning.estimates.methods import OWN, Method, Shortlist, changed, chosen, compute_seconds, slug_of
from psgdsim.planning.estimates.models import subject_of
from psgdsim.planning.estimates.result import Estimate
from psgdsim.planning.estimates.rows import Row, fits, row_of, with_break_even
from psgdsim.report.fidelity.job.steps import Steps
from psgdsim.runs.console import console
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.load import Source
from psgdsim.scenario.parts.local_code import holding_code
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.reading.overrides import Overrides, assignments_of, section_of
from psgdsim.sim.garbage import rare_collections

Over = str | Sequence[str] | Mapping[str, str | Sequence[Any]]


@holding_code
def estimate(
    model: Source | float,
    *,
    sites: int | None = None,
    gpus: int | None = None,
    device: str | None = None,
    bandwidth: str | None = None,
    latency: str | None = None,
    gpus_per_machine: int | None = None,
    local_bandwidth: str | None = None,
    tcp: str | None = None,
    context: int | None = None,
    batch_size: int | None = None,
    global_batch_size: int | None = None,
    accumulation: int | None = None,
    mfu: float | None = None,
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
            scenario replaces the arguments from `sites` to `mfu`.
        sites: the number of data centres; 1 by default.
        gpus: in each site; 8 by default.
        device: as in `compute: flops`; `h100` by default.
        bandwidth: of each site's link, by default 10 Gbit/s; with one site, of each machine's, by default 400 Gbit/s.
        latency: one way between sites, by default 20 ms; with one site, between machines, by default 5 us.
        gpus_per_machine: by default 8, or the closest divisor of `gpus` below.
        local_bandwidth: with several sites, that of each machine's link; 400 Gbit/s by default.
        tcp: a preset of `network.tcp`; by default NCCL's streams and windows on long links.
        context: the tokens of a sequence; by default 4,096, or the model's limit if that is less.
        batch_size: sequences per GPU and step; by default those of 16,384 tokens.
        global_batch_size: sequences per step on all GPUs, instead.
        accumulation: micro-batches per step; by default each has up to 16,384 tokens.
        mfu: the share of its peak that a GPU reaches while it computes; by default the device's usual one.
        tokens: the length of the training, such as `"15T"`, for its days.
        island: the GPUs that share one model in HSDP and DiLoCo; by default a site, or the fewest machines with room.
        period: local steps per round; by default 100, and 15 for SparseLoCo.
        methods: the rows to compute, such as `["HSDP", "DiLoCo"]`; by default all.
        steps: measured steps of this job on other numbers of GPUs, as in `fit_steps`, to calibrate it.
        measured_with: the method of those steps; by default the scenario's, or DDP, or FSDP if DDP does not fit.
        over: bandwidths for `Estimate.plot`, such as `"1 Gbit/s..1 Tbit/s"`, or another key's values, as in `plan`.
        overrides: changes to the scenario of all rows, as in `run`. Those of the strategy or the codec add a changed
            row for each of `methods`, or else one of plain `all_reduce`.
        out: the folder for the scenarios; by default `runs/NAME-estimate`.
        quiet: as in `run`.
        progress: as in `sweep`.
        announce: as in `run`; it is also called with a line for each method.

    Raises:
        PsgdsimError: an argument or the scenario is not valid, or no method can run the job.

    Example:
        >>> import psgdsim
        >>> table = psgdsim.estimate("8B", sites=4, gpus=16, bandwidth="10 Gbit/s")  # doctest: +SKIP
        >>> psgdsim.run(table["DiLoCo"].scenario)  # doctest: +SKIP
    """
    machines = ClusterOptions(sites, gpus, gpus_per_machine, device, bandwidth, latency, local_bandwidth, tcp)
    work = WorkOptions(context, batch_size, global_batch_size, accumulation, mfu)
    length = read_tokens(tokens)
    names = [methods] if isinstance(methods, str) else list(methods)
    of_job, of_methods = _divided(assignments_of(overrides), names)
    if measured_with is not None and steps is None:
        raise refused("measured_with", f"expected {option('steps')} beside it")
    with console(quiet=quiet, announce=announce, progress=progress), rare_collections(0):
        job = _job(model, machines, work, of_job)
        if steps is not None:
            job = _calibrated(job, steps, measured_with, island, period)
        experiment = _plain(job)
        _check(job, experiment, length)
        axis = _axis(job, experiment, over)
        shortlist = Shortlist(job, experiment, island, period)
        rows, left_out = _rows(job, _wanted(job, shortlist, names, of_methods), length, axis, out)
    folder = rows[0].scenario.parent
    if axis.key:
        figure.save(job.title, rows, axis, folder)
    said = [*notes.omissions(left_out), *notes.notes(job, experiment, rows, axis)]
    assumed = {
        **job.assumptions,
        **notes.of_work(job, experiment),
        **shortlist.assumptions([row.method for row in rows]),
    }
    if of_methods:
        assumed["changed"] = "; ".join(of_methods)
    return Estimate(job.title, rows, said, assumed, folder, axis)


def _divided(overrides: Sequence[str], names: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the overrides into changes of the job and changes of the named methods."""
    are_usual = bool(names) and slug_of(OWN) not in map(slug_of, map(str, names))
    of_methods = [each for each in overrides if are_usual and section_of(each) in ("strategy", "codec")]
    return [each for each in overrides if each not in of_methods], of_methods


def _job(model: Source | float, machines: ClusterOptions, work: WorkOptions, overrides: Sequence[str]) -> Job:
    if not is_scenario(model):
        cluster = read_cluster(machines)
        return job_of_options(subject_of(model), cluster, work, overrides)
    for name, value in (machines._asdict() | work._asdict()).items():
        if value is not None:
            raise refused(name, f"expected none beside a scenario; change its keys with {option('overrides')}")
    return job_of_scenario(cast(Source, model), overrides)


def _plain(job: Job) -> Experiment:
    """Return the job with plain all-reduce, whose sizes and times decide the settings of the methods."""
    strategy = {"kind": "all_reduce", "accumulation": job.accumulation}
    return build(scenario.read(Method("plain", strategy).keys(job)), time.perf_counter)


def _calibrated(job: Job, steps: Steps, name: str | None, island: int | None, period: int | None) -> Job:
    log_progress("fitting the measured steps")
    experiment = _plain(job)
    usual = "FSDP" if fits(experiment, experiment.memory.total) is False else "DDP"
    methods = Shortlist(job, experiment, island, period).methods()
    return calibrated(job, chosen(methods, name or (OWN if job.has_own_method else usual), "measured_with"), steps)


def _check(job: Job, experiment: Experiment, tokens: int | None) -> None:
    if not compute_seconds(experiment) > 0:
        raise ScenarioError("compute: expected the time of a batch, such as {kind: flops, device: h100}; got none")
    if tokens and job.tokens is None:
        raise refused("tokens", "expected a scenario that counts tokens, with the context or tokens of compute: flops")


def _axis(job: Job, experiment: Experiment, over: Over | None) -> Axis:
    """Return the axis of `over`; values without a key are bandwidths of the slowest links."""
    if over is None:
        return Axis()
    if not isinstance(over, Mapping):
        links = slowest_links(experiment.scenario)
        over = {".".join(next(iter(links.keys)).split(".")[:2]) if links else "topology.bandwidth": over}
    axis = read_over(over)
    if not axis.is_timing:
        raise refused("over", f"expected a key of the network or of compute, such as topology.latency; got {axis.key}")
    for value in axis.values:
        try:
            scenario.read(Method("plain", {"kind": "all_reduce"}).keys(job), [f"{axis.key}={value}"])
        except ScenarioError as error:
            raise refused("over", str(error).replace(override_label(axis.key), axis.key)) from None
    return axis


def _wanted(job: Job, shortlist: Shortlist, names: Sequence[str], overrides: Sequence[str]) -> list[Method]:
    methods = shortlist.methods()
    named = [chosen(methods, name, "methods") for name in names]
    wanted = [method for method in methods if method in named] or methods
    return wanted + [changed(method, job, overrides) for method in wanted if overrides and not method.unfit]


def _rows(
    job: Job, methods: Sequence[Method], tokens: int | None, axis: Axis, out: str | os.PathLike[str] | None
) -> tuple[list[Row], dict[str, str]]:
    """Return the rows, and the reason for each method that has none."""
    left_out = {method.name: method.unfit for method in methods if method.unfit}
    texts = {}
    for method in (each for each in methods if not each.unfit):
        with _noting_failure(method, left_out):
            texts[files.file_name(method)] = files.scenario_text(job, method)
    folder = files.write_folder(job, texts, out)
    valid = [method for method in methods if method.name not in left_out]
    rows = []
    for num, method in enumerate(valid, start=1):
        log_progress(f"timing {method.name}, {num} of {len(valid)}")
        with _noting_failure(method, left_out):
            rows.append(row_of(job, method, folder / files.file_name(method), tokens, axis))
    if not rows:
        raise ScenarioError("no method can run this job; {}: {}".format(*next(iter(left_out.items()))))
    return with_break_even(rows), left_out


@contextmanager
def _noting_failure(method: Method, left_out: dict[str, str]) -> Iterator[None]:
    try:
        yield
    except Interrupted:
        raise
    except PsgdsimError as error:
        left_out[method.name] = str(error).partition("\n")[0]
