"""The workload of a scenario with a model and a strategy: the simulator or real ranks run the strategy's programs."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError, explain_lack_of_memory, format_list
from psgdsim.base.libraries import torch_versions
from psgdsim.base.output.diagnostics import Diagnostic, no_effect, with_code
from psgdsim.base.output.log import logger, warn
from psgdsim.base.output.wording import cli_or_python, setting_advice, sim_mode_advice
from psgdsim.base.system.platforms import require_unix
from psgdsim.base.xla.jit import compile_clock, use_cache_on_disk
from psgdsim.core.network_model import NetworkModel, TcpModel
from psgdsim.core.timeline_budget import EXPLAINED_EVENTS
from psgdsim.core.trace import Outcome
from psgdsim.data.report import example_lines
from psgdsim.data.sites.agreement import SiteAgreement
from psgdsim.real.launchers import devices
from psgdsim.real.net.tls import CERTS_VARIABLE
from psgdsim.runs import dry_run
from psgdsim.runs.folder import RunStart
from psgdsim.runs.machine_limits import check_local_ranks, within_limits
from psgdsim.runs.outcome_checks import check_divergence, log_cut_timeline, validate_outcome
from psgdsim.runs.restarts import RestartLoop
from psgdsim.runs.results.summary import summarize
from psgdsim.runs.retiming import is_timing_independent
from psgdsim.runs.reused_run import untimed_settings
from psgdsim.runs.without_accelerator import without_accelerator
from psgdsim.runs.workload import ActiveRun, Mode, Workload
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.memory import check_memory
from psgdsim.scenario.building.privacy import has_noise
from psgdsim.scenario.building.privacy_checks import check_privacy
from psgdsim.scenario.building.ring_chunks import has_simulated_chunks
from psgdsim.scenario.building.schedule import check_length
from psgdsim.scenario.building.sites import SiteAccess, absent_sites, access_for_timing
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.relay import relay_warnings
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.reading.user_parts import with_all_plugins
from psgdsim.scenario.refusals import check_new_experiment, check_new_scenario
from psgdsim.scenario.schema import NULL_IN_REAL_MODE
from psgdsim.scenario.warnings.rules import warnings_before

DISK_RATE_WARNING: Final = "checkpoint.write_rate and read_rate have no effect in emulation, which uses the real disk"
CHUNK_WARNING: Final = (
    "strategy.chunk: real rings forward whole parts, so they wait for more latencies than the simulation; "
    "to compare the two, leave out chunk and channels, and shard or the preset of a library, which imply them"
)
ENGINE_WARNING: Final = (
    "real.collectives: {engine} chooses its own algorithms, so the last digits differ from a simulation's, "
    "its bytes are modelled as a ring's and not counted, and its messages are neither authenticated nor encrypted"
)
SHARD_WARNING: Final = "strategy.shard is only simulated: real ranks keep whole models, and compute the same values"


class StrategyWorkload(Workload):
    """Trains a scenario's model with the configured strategy."""

    _compiled_before: float
    _attempts: RestartLoop
    _machines: HostsFile | None = None
    _survey_port: int | None = None

    @property
    def loading_stage(self) -> str:
        """The stage of `build`, in which the coordinator of sites reads nothing itself."""
        return "waiting for the sites" if self.mode == "real" and self.scenario.data.sites else "reading the data"

    def check(self, **_placement: bool) -> None:
        """Refuse parts that do not fit together, and the settings that real mode cannot follow."""
        check_new_scenario(self.scenario)
        if self.mode == "real":
            _refuse_simulation_only(self.scenario)
            check_collectives(self.scenario)

    def dry_run(self) -> tuple[str, list[str]]:
        """Load the data and trace the model, unless the scenario file shows that the two are compatible."""
        check_new_scenario(self.scenario)
        check_memory(self.scenario)
        lines = []
        if (absent := absent_sites(self.scenario)) and self.scenario.real.processes == "manual":
            advice = "`psgdsim check --site NAME` tries a site's files there"
            return self.scenario.strategy.kind, [
                f"data: not read, because this machine lacks the files of {format_list(absent)}; {advice}"
            ]
        if dry_run.is_needed(self.scenario):
            with without_accelerator():  # the scenario may be for other machines
                experiment = dry_run.dry_run(self.scenario.model_copy(update={"sweep": None}))
                lines = [*experiment.lines(), *example_lines(experiment.task.dataset), *warnings_before(experiment)]
        return self.scenario.strategy.kind, lines

    @contextmanager
    def set_up_process(self, machines: HostsFile | None, /) -> Iterator[None]:
        """Limit the threads of this process and of local ranks, and configure jax."""
        self._machines = machines
        with within_limits(self.scenario, self.mode, machines), explain_lack_of_memory():
            if _computes_here(self.scenario, self.mode) and devices.usable_gpus():
                devices.prepare(self.scenario, is_real=False)
            use_cache_on_disk()
            self._compiled_before = compile_clock().seconds
            yield

    def device_context(self, experiment: Experiment, /) -> AbstractContextManager[None]:
        """Keep a coordinator off the accelerators."""
        return device_context(experiment.scenario, self.mode)

    def build(self, start: RunStart, /) -> Experiment:
        """Read the data and build the model, unless a sweep's previous run has cached both."""
        effective = self.scenario
        if ignored := self._ignored_keys():
            effective = effective.model_copy(update=dict.fromkeys(ignored))
        is_timed = self.mode == "sim" or effective.real.emulate != "none"
        reused = start.cache and start.cache.experiment(effective, start.reused_run.source, time.perf_counter)

        def build_with(agreement: SiteAgreement | None) -> Experiment:
            access = SiteAccess(None if self.mode == "sim" else (), agreement)
            with device_context(self.scenario, self.mode):
                experiment = reused or build(effective, clock=time.perf_counter, is_timed=is_timed, access=access)
            experiment = experiment.in_real_mode() if self.mode == "real" else experiment
            check_privacy(effective, experiment.task)
            check_length(effective, experiment.strategy, experiment.task)
            if start.identity is None:  # a resumed run cannot change its keys
                check_new_experiment(experiment)
            return experiment

        has_agreement = start.agreement is not None and not has_noise(effective)  # a private run saves only a part
        if self.mode == "sim" or not effective.data.sites or has_agreement:
            return build_with(start.agreement)
        from psgdsim.real.coordinator.site_survey import survey_sites

        text = scenario.dump(with_all_plugins(effective))
        experiment, self._survey_port = survey_sites(effective, text, self._machines, build_with)
        return experiment

    def _ignored_keys(self) -> list[str]:
        return [key for key in NULL_IN_REAL_MODE if self.mode == "real" and getattr(self.scenario, key) is not None]

    def describe(self, experiment: Experiment, /) -> list[str]:
        """Describe the data, the model and the faults."""
        return experiment.lines()

    def mode_warnings(self) -> Iterator[Diagnostic]:
        """Name the settings that only a simulation follows."""
        if self.mode == "sim":
            return
        real = self.scenario.real
        checkpoint = self.scenario.checkpoint
        for key in self._ignored_keys():
            yield no_effect(key, f"in real mode: {NULL_IN_REAL_MODE[key]}")
        if self.scenario.strategy.build().models.shard is not None:
            yield Diagnostic("no-effect", SHARD_WARNING, "strategy.shard")
        if real.emulate != "none" and has_simulated_chunks(self.scenario):
            yield Diagnostic("emulation-differs", CHUNK_WARNING, "strategy.chunk")
        if real.collectives != "tcp":
            yield Diagnostic("modelled-bytes", ENGINE_WARNING.format(engine=real.collectives))
        if real.emulate != "none" and checkpoint and checkpoint.has_rates:
            yield Diagnostic("no-effect", DISK_RATE_WARNING, "checkpoint")
        if real.emulate == "kernel":
            yield from _kernel_network_warnings(self.scenario.network)

    def train(self, run: ActiveRun) -> Outcome:
        """Take the values of an earlier run if possible; otherwise run the mode's driver."""
        self._attempts = RestartLoop(run.experiment, run.live, run.start.interruptions, run.start.totals)
        outcome = _outcome_without_training(run, self.mode)
        if outcome is None and self.mode == "sim":
            outcome = _simulate(run)
        elif outcome is None:
            outcome = _run_real_ranks(run, self._attempts, self._survey_port)
        check_divergence(run.experiment, outcome)
        log_cut_timeline(run.experiment, outcome)
        return outcome

    def finalize(self, run: ActiveRun, outcome: Outcome, wall: float) -> dict[str, Any]:
        """Compare the replicas, and summarize the run, including the best model and any interruptions."""
        experiment = self._attempts.with_spent_budget(run.experiment)
        validate_outcome(experiment, self.mode, outcome)
        compiling = None
        if self.mode == "sim":
            compiling = run.start.totals.compiling + compile_clock().seconds - self._compiled_before
        summary = summarize(experiment, self.mode, outcome, wall, compiling)
        return self._attempts.complete_summary(summary | run.live.best.summary(), outcome)

    def retime(self, folder: Path, /) -> tuple[Experiment, Outcome]:
        """Run the strategy again, without values if possible."""
        from psgdsim.sim.run import run_clock

        experiment = build(self.scenario, clock=time.perf_counter, access=access_for_timing(self.scenario, folder))
        return experiment, run_clock(replace(experiment, timeline_events=EXPLAINED_EVENTS))

    def can_share_values(self) -> bool:
        """Return whether the model has values that no timing can change."""
        resolved = self.scenario
        return (
            resolved.checkpoint is None and resolved.model.build().facts.has_values and is_timing_independent(resolved)
        )

    def value_settings(self) -> dict[str, Any]:
        """Return all settings except the timing keys."""
        return untimed_settings(self.scenario)


def _kernel_network_warnings(network: NetworkModel) -> Iterator[Diagnostic]:
    """Yield a warning if `network` has other values than its defaults and the packet size of the kernel's links."""
    from psgdsim.runs.emulation.kernel_links import MTU

    is_followed = network.tcp_model in (None, TcpModel(mtu=MTU))
    followed = NetworkModel(tcp=network.tcp if is_followed else "auto", replies=network.replies)
    if keys := [f"network.{key}" for key, value in network if value != getattr(followed, key)]:
        text = f"the kernel's TCP replaces {format_list(keys)}, which only a simulation and real.emulate: user follow"
        yield Diagnostic("emulation-differs", text, "network")


def _computes_here(resolved: Scenario, mode: Mode) -> bool:
    """Whether this process runs the model: for simulation, evaluation without a step, or emulation timing."""
    if mode == "sim" or resolved.max_steps == 0:
        return True
    compute = resolved.compute.build()
    return resolved.real.emulate != "none" and compute.resolve is not None and compute.flop_rate is None


def device_context(resolved: Scenario, mode: Mode) -> AbstractContextManager[None]:
    """Return a context in which a coordinator leaves the accelerators to the ranks."""
    return nullcontext() if _computes_here(resolved, mode) else without_accelerator()


def _outcome_without_training(run: ActiveRun, mode: Mode) -> Outcome | None:
    """Return the outcome of a run that can be retimed from another one, or has no steps; otherwise None."""
    start = run.start
    if start.state is None and (retimed := start.reused_run.retimed_outcome(run.experiment, run.live, start.cache)):
        return retimed
    if run.experiment.task.schedule.last_step != 0:
        return None
    from psgdsim.sim.run import evaluate_only

    run.live.enter_stage("evaluating")
    if mode == "real":
        logger.info("max_steps is 0: the model is evaluated in this process, and no worker is needed")
    return evaluate_only(run.experiment, run.live)


def _simulate(run: ActiveRun) -> Outcome:
    from psgdsim.runs.gpu_processes import enable_gpu_processes
    from psgdsim.runs.shared_variables import SharedStateCheck
    from psgdsim.sim.run import run_sim

    enable_gpu_processes(run.experiment)
    model = run.experiment.task.model
    if model.host is not None and model.host.start_process is None:  # several processes need jax on the CPU
        for line in devices.mixed_device_warnings(model):
            warn("device-choice", line)
    run.live.enter_stage("compiling and simulating")
    with run.experiment.seeded_programs():
        shared = SharedStateCheck(run.experiment)
        kept = run.start.reused_run.kept_run(run.experiment, run.start.cache)
        outcome = run_sim(run.experiment, run.progress, run.live, kept)
        outcome.warnings += with_code("shared-variable", shared.warnings())
    return outcome


def _run_real_ranks(run: ActiveRun, attempts: RestartLoop, port: int | None) -> Outcome:
    from psgdsim.real import inputs
    from psgdsim.real.coordinator.run import run_real
    from psgdsim.runs.emulation import group_factory

    for_workers = with_all_plugins(run.experiment.scenario)
    text = scenario.dump(for_workers)
    is_local = run.machines is None and for_workers.real.processes == "local"
    if is_local:
        check_local_ranks(run.experiment)
    run_attempt = partial(
        run_real,
        progress=run.progress,
        journal=run.live,
        hosts=run.machines,
        output=None if run.experiment.is_protected else run.live.run_folder / "output",
        inputs=inputs.coordinator_digests(for_workers, run.experiment.task.dataset, is_local=is_local),
        make_group=group_factory(run.experiment, has_hosts=run.machines is not None),
    )
    outcome = attempts.run(lambda resumed, restarts: run_attempt(resumed, text, restarts=restarts), port)
    outcome.warnings += with_code("placement", relay_warnings(run.experiment.scenario, run.machines, outcome))
    return outcome


def _refuse_simulation_only(resolved: Scenario) -> None:
    needs_driver = {"changes": resolved.changes, "faults": any(spec.build().needs_driver for spec in resolved.faults)}
    for key, is_needed in needs_driver.items():
        if is_needed and resolved.real.emulate == "none":
            emulation = cli_or_python("--emulate user", setting_advice("real.emulate", "user"))
            raise ScenarioError(
                f"{key}: real mode cannot carry these out; got {len(getattr(resolved, key))} in scenario "
                f"{resolved.name!r}: use {emulation}, {sim_mode_advice()}, or {setting_advice(key, '[]')}"
            )
    if resolved.data.sites and resolved.max_steps == 0:
        raise ScenarioError(
            "max_steps: expected at least 1 with data.sites in real mode, because only running workers read the data; "
            "evaluate.at_start scores the initial model"
        )
    if not resolved.model.build().facts.has_values:
        raise ScenarioError(
            f"model: {resolved.model.kind!r} has no values that could be trained for real: use {sim_mode_advice()}"
        )


def check_collectives(resolved: Scenario) -> None:
    """Refuse features that need psgdsim's TCP connections if gloo or NCCL carries the collectives."""
    real = resolved.real
    if real.collectives == "tcp":
        return
    require_unix(f"real.collectives: {real.collectives}", "tcp")
    refused = {
        "real.emulate": (real.emulate != "none", "delayed"),
        "real.record": (real.record is not None, "replayed"),
        CERTS_VARIABLE: (os.environ.get(CERTS_VARIABLE), "encrypted"),
    }
    for key, (is_set, lack) in refused.items():
        if is_set:
            raise ScenarioError(
                f"real.collectives: expected tcp beside {key}; got {real.collectives}, whose messages cannot be {lack}"
            )
    if requirement := torch_versions.unmet_requirement():
        raise ScenarioError(f"real.collectives: {real.collectives} {requirement}")
