"""Build the objects that a driver runs from a scenario."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ScenarioError, format_error, value_errors_as
from psgdsim.base.io.model_metadata import ModelMetadata
from psgdsim.base.io.row_series import LazyRows
from psgdsim.base.lazy import jax, np
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.base.randomness.factory_rng import seeded_without_lock
from psgdsim.base.types import BROADCAST, WORKER_STATE, Params, PersonalParams
from psgdsim.base.user_code.repeatable import RepeatableFunction
from psgdsim.core.columns import ACTIVITIES
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.compute_times.devices import Accelerator
from psgdsim.core.metrics.workers import partition_test_samples
from psgdsim.core.network_model import NetworkModel
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.stop_rules import Schedule, StepIntervals
from psgdsim.core.task import Task
from psgdsim.core.timeline_budget import TIMELINE_EVENTS, TimelineBudget
from psgdsim.core.trace import LONG_RUN_EVENTS, LONG_RUN_STEPS, MAX_EVENTS, Outcome, RankLog, RankReport, TraceLevel
from psgdsim.data.report import summary_lines as data_lines
from psgdsim.data.sites.agreement import SiteAgreement
from psgdsim.data.sites.report import site_lines
from psgdsim.scenario.building.batches import check_batches
from psgdsim.scenario.building.block_weights import with_block_weights
from psgdsim.scenario.building.codecs import check_codecs
from psgdsim.scenario.building.compute import Clock, device_of_stated_time, resolve_compute
from psgdsim.scenario.building.costs import MachineCosts, machine_costs, simulated_hosts
from psgdsim.scenario.building.custom_training import (
    build_optimizer,
    check_attackable,
    check_own_code,
    custom_training_lines,
)
from psgdsim.scenario.building.data_forms import build_model_for_data
from psgdsim.scenario.building.device_memory import DeviceMemory, worker_memory
from psgdsim.scenario.building.flops import BatchTimeReason, resolve_flops_by_size
from psgdsim.scenario.building.initial_metadata import task_metadata
from psgdsim.scenario.building.memory import check_memory
from psgdsim.scenario.building.model import build_partition, inherited_metadata, load_data
from psgdsim.scenario.building.network import simulated_network
from psgdsim.scenario.building.privacy import (
    has_noise,
    privacy_lines,
    protected_task,
    with_accountant,
    with_stated_answer_length,
)
from psgdsim.scenario.building.private_log import PrivateRankLog
from psgdsim.scenario.building.purity import check_parts, seeded_compute
from psgdsim.scenario.building.ring_chunks import with_library_chunks
from psgdsim.scenario.building.schedule import build_schedule, find_intervals, within_recordings
from psgdsim.scenario.building.schedule_lengths import with_schedule_lengths
from psgdsim.scenario.building.site_rules import check_site_task, site_notes
from psgdsim.scenario.building.sites import SiteAccess
from psgdsim.scenario.building.timed_as import LargeModel, describe_large, large_model
from psgdsim.scenario.checks import build_metric_set
from psgdsim.scenario.disturbances.changes import NetworkChange, PacketLoss
from psgdsim.scenario.disturbances.fault_kinds import ByzantineFault
from psgdsim.scenario.disturbances.faults import Fault, with_faults
from psgdsim.scenario.fitting.momentum import momentum_lines
from psgdsim.scenario.fitting.parts import fitted
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.spec import PartSpec
from psgdsim.scenario.sweep import count_settings
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.capabilities import Engines
from psgdsim.strategies.symmetric import Symmetric
from psgdsim.topologies.base import Topology, TopologyPart

MAX_FULL_TRACE_RANKS: Final = 64
"""Real runs with at most this many ranks record events by default."""

TIMELINE_STEPS: Final = 12
"""By default, a run without values records the events of this many steps, or of two rounds if longer."""

MAX_SHARD_EVENTS: Final = 20_000
"""With sharding, such a run records at most this many steps times ranks times layers."""

MAX_STEP_ROWS: Final = 200_000
"""Above `MAX_FULL_TRACE_RANKS` ranks, a run without values keeps all ranks' steps up to this many by default."""

TRACE_OFF_NOTE: Final = (
    "trace: off, because the ranks make very many steps; steps.csv has those of rank 0, and with trace: steps all"
)


@dataclass(frozen=True)
class Experiment:
    """Everything a driver needs, the same on every rank and in both modes.

    Args:
        scenario: the source scenario.
        world_size: the number of workers.
        topology: the network.
        compute: the model of a rank's compute time in simulation.
        changes: the network changes over time, with all files already read.
        faults: the faults to inject.
        resumed: the state to resume from; None for a new run.
        large: the model of `timed_as`, which sets the times and bytes of a simulation; None for the task's model.
        assumptions: lines that say what was assumed about a large model or the compute time.
        batch_time_reason: how the compute time was counted from the model's size; None if it was not.
        timeline_events: the budget of a simulation's default timeline.
        fills_timeline: whether a model without values also uses all of that budget, and not only its first steps.
        defers_timeline: whether a simulation records no events, because its timeline is made on demand.
    """

    scenario: Scenario
    world_size: int
    task: Task
    strategy: Strategy
    topology: TopologyPart
    compute: ComputeTime
    changes: tuple[NetworkChange, ...] = ()
    faults: tuple[Fault, ...] = ()
    resumed: RunState | None = None
    large: LargeModel | None = None
    assumptions: tuple[Diagnostic, ...] = ()
    batch_time_reason: BatchTimeReason | None = None
    timeline_events: int = TIMELINE_EVENTS
    fills_timeline: bool = False
    defers_timeline: bool = False

    @cached_property
    def network(self) -> NetworkModel:
        """The model of the network in a simulation."""
        return simulated_network(self.scenario, self.strategy, self.topology)

    @property
    def servers_in_turn(self) -> range:
        """The servers that send their workers one message at a time."""
        takes_turns = self.is_server_driven and self.scenario.network.replies == "in_turn"
        return range(self.world_size, self.num_ranks) if takes_turns else range(0)

    @property
    def compute_rows(self) -> float:
        """The batch size that `compute`'s time refers to; by default, one worker's samples per step."""
        return self.compute.rows or self.task.global_rows / self.world_size

    @cached_property
    def costs(self) -> MachineCosts:
        """The costs of a server's updates, of checkpoints and of restarts."""
        return machine_costs(self.scenario, self.compute, self.clock_task, may_restart=self.may_restart)

    @property
    def codec_rate(self) -> float | None:
        """The speed of codecs [byte/s], if the scenario states one."""
        rate = self.scenario.codec_rate
        return None if rate == "auto" else rate

    @property
    def has_codec_device(self) -> bool:
        """Whether codecs take their time on `codec_device`; this is cheaper than to find that device."""
        return self.scenario.codec_rate == "auto" and not self.compute.is_free

    @cached_property
    def codec_device(self) -> Accelerator | None:
        """The device that times the codecs; None if `codec_rate` does, or codecs take no time."""
        if not self.has_codec_device:
            return None
        return self.compute.device or device_of_stated_time(self.compute, self.clock_task, self.compute_rows)

    @cached_property
    def clock_task(self) -> Task:
        """The task whose messages and kernels are timed; with `timed_as`, the large model's task."""
        return self.task if self.large is None else self.large.task(self.task)

    @cached_property
    def memory(self) -> DeviceMemory:
        """The memory on a worker's device, for the model that sets the clock."""
        return worker_memory(self.scenario, self.clock_task)

    @property
    def has_stand_ins(self) -> bool:
        """Whether the model, the data, the optimizer and the strategy are placeholders for a script."""
        return self.scenario.script is not None

    @property
    def has_sized_model(self) -> bool:
        """Whether the user's model is given by size alone; a script's stand-in is not the user's model."""
        return not self.has_stand_ins and not self.task.model.facts.has_values

    @cached_property
    def meaning(self) -> ModelMetadata:
        """The model's metadata, such as classes and scales, before the first step."""
        if self.scenario.script is not None:
            return ModelMetadata()
        has_own_blocks = self.strategy.steps.num_blocks(self.world_size) == self.world_size
        return task_metadata(self.task, self.world_size if has_own_blocks and not self.is_protected else 0)

    def in_real_mode(self, repeated_rounds: int = 0) -> Experiment:
        """Return the experiment as real ranks run it; only a private one differs from a simulation's."""
        if not has_noise(self.scenario):
            return self
        return replace(self, task=protected_task(self.scenario, self.task, repeated_rounds))

    @property
    def is_protected(self) -> bool:
        """Whether this is a real private run, which must save nothing about the clients that has no noise."""
        accountant = self.task.measures.accountant
        return accountant is not None and not accountant.is_seeded

    @property
    def repeated_rounds(self) -> int:
        """The rounds that a real private run has made in vain."""
        accountant = self.task.measures.accountant
        return 0 if accountant is None else accountant.repeated_rounds

    @property
    def saved_agreement(self) -> SiteAgreement | None:
        """The content of `sites.json`; None without sites."""
        agreement: SiteAgreement | None = self.task.dataset.agreement
        return agreement.without_measurements() if agreement and self.is_protected else agreement

    @property
    def num_ranks(self) -> int:
        """The number of workers and servers."""
        return self.world_size + self.strategy.num_servers

    @cached_property
    def is_too_long_to_trace(self) -> bool:
        """Whether the model has no values, and tracing all steps would cost far more than the simulation."""
        if self.task.model.facts.has_values:
            return False
        num_rows = self.expected_steps * self.num_ranks
        if self.num_ranks > MAX_FULL_TRACE_RANKS and isinstance(self.strategy.worker, Symmetric):
            return num_rows > MAX_STEP_ROWS
        return self.may_restart and num_rows > MAX_EVENTS

    @property
    def trace(self) -> TraceLevel:
        """The trace level (see `trace.TraceLevel`)."""
        if self.is_protected:
            return "off"
        if self.scenario.trace is not None:
            return self.scenario.trace
        if self.is_too_long_to_trace:
            return "off"
        return "full" if self.num_ranks <= MAX_FULL_TRACE_RANKS else "steps"

    @cached_property
    def timeline_steps(self) -> float:
        """The most steps at the start whose events are recorded; the budget of events may end them sooner."""
        if self.defers_timeline or self.scenario.trace not in (None, "full"):
            return 0
        if self.scenario.trace == "full" or self.task.model.facts.has_values or self.fills_timeline:
            return math.inf
        num = max(TIMELINE_STEPS, 2 * self.strategy.steps.period)
        if not self.strategy.is_lock_step:  # a server may count a step for each worker
            num *= self.world_size
        if self.strategy.models.shard is not None:
            affordable = max(1, MAX_SHARD_EVENTS // (self.num_ranks * len(self.task.backward.leaf_nbytes)))
            whole_rounds = affordable - affordable % self.strategy.steps.period  # a part of one would skew the shares
            num = min(num, whole_rounds or affordable)
        return num

    @property
    def max_events(self) -> int:
        """The maximum number of events that a real run keeps for each rank."""
        if self._has_short_timeline:
            return LONG_RUN_EVENTS
        return MAX_EVENTS // self.num_ranks if self.trace == "full" else 0

    @cached_property
    def _has_short_timeline(self) -> bool:
        """Whether the run may be so long that the timeline would take most of the memory."""
        is_unlimited = self.scenario.trace is None and self.trace == "full" and self.timeline_steps == math.inf
        return is_unlimited and self.expected_steps > LONG_RUN_STEPS

    @property
    def has_ranks_outside_checkpoints(self) -> bool:
        """Whether a real run may continue from a state that lacks workers, as in elastic or server-driven runs."""
        return self.strategy.recovery.elasticity is not None or (self.is_server_driven and self.task.schedule.is_saved)

    def keeps_rows(self, rank: int) -> bool:
        """Return whether the rows of all steps of a rank are kept, and not only the last."""
        return self.trace != "off" or (rank == self.counting_ranks[0] and not self.is_protected)

    def timeline_budget(self) -> TimelineBudget:
        """Return a new budget for the timeline of a simulation."""
        if self.defers_timeline or self.scenario.trace is not None:
            return TimelineBudget(last_step=self.timeline_steps)
        period = self.strategy.steps.period if self.strategy.is_lock_step else None
        return TimelineBudget(self.timeline_events, self.timeline_steps, period, self.counting_ranks, bool(self.faults))

    def max_simulated_events(self, rank: int | None = None) -> int:
        """Return the maximum number of events that a simulation keeps for a rank, by default for the network."""
        if self.defers_timeline:
            return 0
        if self.scenario.trace is not None:
            return self.max_events
        if rank is None:
            return self.timeline_events
        # A server has the events of all its workers' messages.
        return MAX_EVENTS // (self.num_ranks if rank < self.world_size else self.strategy.num_servers)

    def start_log(self, rank: int, clock: Callable[[], float], budget: TimelineBudget | None = None) -> RankLog:
        """Return an empty log for a rank; the ranks of a simulation share a `budget`."""
        max_events = self.max_events if budget is None else self.max_simulated_events(rank)
        budget = budget or TimelineBudget(last_step=self.timeline_steps)
        num_awaited = self.world_size if self.strategy.is_lock_step and rank >= self.world_size else 0
        log_type = PrivateRankLog if self.is_protected else RankLog
        return log_type(rank, clock, max_events, self.keeps_rows(rank), budget, num_awaited=num_awaited)

    @property
    def counting_ranks(self) -> range:
        """The counting ranks (see `Strategy`)."""
        return self.strategy.counting_ranks(self.world_size)

    @property
    def engines(self) -> Engines:
        """The engines that the strategy declares; no declaration covers postprocessors or Byzantine workers."""
        has_liars = any(spec.kind == ByzantineFault.kind for spec in self.scenario.faults)
        return Engines() if has_liars or self.strategy.updates.is_postprocessed else self.strategy.engines

    def lines(self) -> list[str]:
        """Return the notes on data, model, measures and faults that are shown before a run."""
        task, fault_lines = self.task, [line for fault in self.faults for line in fault.lines()]
        model_lines = [*task.model.lines(), *custom_training_lines(self.scenario, task.model)]
        parts = [*self._data_lines(), *model_lines, *task.measures.lines(), *privacy_lines(task, self.world_size)]
        parts += momentum_lines(self.scenario, fitted(self.scenario))
        if note := self.strategy.describe(task, self.world_size):
            parts += note.splitlines()
        return [*parts, *fault_lines, *self._host_lines(), *self._trace_lines()]

    def _data_lines(self) -> list[str]:
        dataset = self.task.dataset
        if not dataset.sites:
            return data_lines(dataset)
        return [*site_lines(dataset), *site_notes(self.task)]

    def _host_lines(self) -> list[str]:
        hosts = self.scenario.hosts
        num_listed = sum(kind.count or 0 for kind in hosts.kinds)
        num_used = num_listed and len(
            hosts.layout(self.num_ranks, self.strategy.num_servers, self.topology.multicast).kinds
        )
        if num_used < num_listed:
            return [f"hosts.kinds: the run needs only {num_used} of the {num_listed} hosts"]
        return []

    def _trace_lines(self) -> list[str]:
        if self.scenario.trace is None and self.is_too_long_to_trace:
            return [TRACE_OFF_NOTE]
        return []

    def seeded_programs(self, *numbers: int) -> AbstractContextManager[None]:
        """Seed the global generators while a user's programs run; `numbers` tell processes apart."""
        if self.scenario.strategy.part.is_built_in:
            return nullcontext()
        return seeded_without_lock(self.scenario.seed, f"programs {numbers}")

    def initial_models(self) -> list[Params]:
        """Return the parameters with which the strategy's programs begin, for each trained model."""
        return [
            self.task.init.function(offset, None).params
            for offset in self.strategy.models.seed_offsets(self.world_size)
        ]

    @property
    def is_personal(self) -> bool:
        """Whether each client has a model of its own: local parameters, or a state that `evaluate=` reads."""
        return self.strategy.models.is_personal or self.task.model.scores_clients

    @property
    def keeps_local(self) -> bool:
        """Whether ranks may pass something to `Node.keep_local`: parameters, or the state of the user's code."""
        has_own_code = self.task.model.own_round is not None or self.task.model.server_rule is not None
        return self.is_personal or (self.is_server_driven and has_own_code and not self.is_protected)

    def personal_models(self, models: Sequence[Params], personal: PersonalParams) -> dict[int, list[Params]]:
        """Return each worker's models: the server's, with the worker's local parameters, and what `evaluate=` reads."""
        personal = self.task.model.setup.personal | personal
        broadcast = personal.get(self.world_size, {}).get(BROADCAST)

        def of_worker(model: Params, local: Mapping[str, Any]) -> Params:
            own = trees.replace_leaves(model, local) if local else model
            if not self.task.model.scores_clients:
                return own
            states = {WORKER_STATE: local.get(WORKER_STATE), BROADCAST: broadcast}
            return own | {key: state for key, state in states.items() if state is not None}

        return {rank: [of_worker(model, personal.get(rank, {})) for model in models] for rank in range(self.world_size)}

    @property
    def changes_between_steps(self) -> bool:
        """Whether the result is a mean of asynchronous workers, which moves while the evaluating one stands still."""
        return self.task.measures.scores_mean and not self.strategy.is_lock_step

    def initial_replicas(self, models: Sequence[Params]) -> dict[int, list[Params]]:
        """Return each worker's initial models; nothing if all begin with the same."""
        return self.personal_models(models, {}) if self.task.model.setup.personal else {}

    @cached_property
    def redundancy(self) -> float:
        """The mean number of workers that compute a sample, as declared by the strategy."""
        declared = self.strategy.steps.redundancy
        return declared(self.task, self.world_size) if callable(declared) else declared or 1

    def has_undeclared_redundancy(self, outcome: Outcome) -> bool:
        """Whether workers seem to have shared blocks, although the strategy declares no `Steps.redundancy`."""
        steps = self.strategy.steps
        if steps.redundancy is not None or steps.has_epochs:
            return False
        return any(report.has_several_blocks for report in outcome.reports)

    def num_steps(self, rows: Iterable[Mapping[str, Any]]) -> int:
        """Return the number of steps of a run: the highest step of any counting rank."""
        if isinstance(rows, LazyRows):
            rows = rows.max_step_rows()
        ranks = self.counting_ranks
        return max((row["step"] for row in rows if row["rank"] in ranks), default=0)

    @property
    def may_server_lead(self) -> bool:
        """Whether a server in lock step has all that an evaluation needs.

        Such a server leads the run from the first step that it ends without some workers: the server's clock and models
        are then the run's clock and models, and no barrier waits for a worker.
        """
        strategy = self.strategy
        has_model = strategy.num_servers == 1 and self.world_size in strategy.replicas(self.world_size)
        return strategy.is_lock_step and has_model and not self.task.measures.needs_replicas

    def leading_server(self, reports: Iterable[RankReport]) -> int | None:
        """Return the rank of the server that has led a run in lock step, if any; see `may_server_lead`."""
        return next((report.rank for report in reports if report.has_skipped_workers and self.may_server_lead), None)

    def timed_ranks(self, reports: Iterable[RankReport]) -> Sequence[int]:
        """Return the ranks whose clocks tell when a step's model exists."""
        server = self.leading_server(reports)
        return self.counting_ranks if server is None else [server]

    def mean_seconds(self, outcome: Outcome, ranks: range, *, is_cut: bool = False) -> dict[str, float]:
        """Return the mean time of `ranks` per activity [s]; up to the final model if `is_cut` or a server leads."""
        is_cut |= self.leading_server(outcome.reports) is not None
        reports = [report for report in outcome.reports if report.rank in ranks]
        spent = [report.seconds_until(outcome.time) if is_cut else report.seconds for report in reports]
        return {name: math.fsum(seconds[name] for seconds in spent) / max(1, len(spent)) for name in ACTIVITIES}

    def end_time(self, reports: Sequence[RankReport]) -> float:
        """Return the time of the final model [s]; workers that compute after the server's end do not count."""
        ranks = self.timed_ranks(reports)
        return max((report.rows[-1]["time"] for report in reports if report.rows and report.rank in ranks), default=0.0)

    @property
    def may_restart(self) -> bool:
        """Whether a simulation may restart from a checkpoint."""
        section = self.scenario.checkpoint
        return section is not None and section.restart and any(fault.may_lose_ranks for fault in self.faults)

    @property
    def times_checkpoints(self) -> bool:
        """Whether checkpoints can change the course of a simulation."""
        return self.may_restart or (self.costs.write_rate is not None)

    @property
    def expected_steps(self) -> float:
        """An upper estimate of the number of steps, from the step limit, `max_time` and the compute time."""
        schedule, seconds = self.task.schedule, self.compute.mean * self.task.global_rows / self.world_size
        if schedule.max_time is None or not 0 < seconds < math.inf:
            return schedule.last_step
        return min(schedule.last_step, schedule.max_time * self.compute_rows / seconds + 1)

    @property
    def needs_order(self) -> bool:
        """Whether the small model of `timed_as` must repeat the large model's operations in order."""
        strategy = self.strategy
        has_losses = strategy.recovery.tolerates_loss or any(fault.may_lose_ranks for fault in self.faults)
        return strategy.steps.depends_on_time or has_losses or not strategy.is_lock_step

    @property
    def is_server_driven(self) -> bool:
        """Whether servers alone decide when the run ends."""
        return self.strategy.num_servers > 0 and not self.strategy.is_lock_step

    @property
    def server_takes_workers_back(self) -> bool:
        """Whether a server drops or awaits a lost worker, so that the worker may return."""
        recovery = self.strategy.recovery
        return self.is_server_driven and (recovery.survives_loss or recovery.awaits_lost)


def build(
    scenario: Scenario,
    clock: Clock | None = None,
    *,
    is_timed: bool = True,
    trained: ModelMetadata | None = None,
    intervals: StepIntervals | None = None,
    access: SiteAccess | None = None,
) -> Experiment:
    """Build the parts that a scenario names and load the data.

    Args:
        scenario: the scenario.
        clock: returns the time [s], for a compute model that is measured on this machine.
        is_timed: whether the compute model is needed. If not, nothing is computed and no accelerator is started.
        trained: the model metadata of a finished run, whose classes and scales apply even if the data has changed.
        intervals: that of a real run's coordinator, whose data may have another size than this machine's.
        access: the data's sites whose files this process reads; None for all.

    Returns:
        The experiment. In `Experiment.scenario`, a machine-dependent compute model is replaced by the constant that was
        found.

    Raises:
        DatasetError: the data is missing or damaged.
        ScenarioError: the data is too small for the scenario, a file of a change is not valid, or a measurement needs
            a clock.
    """
    refuse_script(scenario)
    inherited = inherited_metadata(scenario)
    dataset = load_data(scenario, trained or inherited, access)
    rows = dataset.epoch_samples
    parts = with_library_chunks(fitted(scenario))
    strategy: Strategy = parts.strategy.build(scenario.seed)
    dataset = with_stated_answer_length(strategy.updates.privacy, dataset)
    partition = build_partition(scenario, dataset)
    if scenario.global_rows > rows and not strategy.steps.has_epochs:
        more = "raise data.num_samples, or " if "num_samples" in scenario.data.parameters else ""
        raise ScenarioError(
            f"scenario {scenario.name!r}: one step takes {scenario.global_rows} samples, but data "
            f"{scenario.data.kind!r} has {rows} to train on; {more}lower batch_size or world_size"
        )
    if scenario.target_accuracy is not None and not len(dataset.test_inputs):
        raise ScenarioError(
            f"scenario {scenario.name!r}: target_accuracy needs test samples and a model that classifies; got data "
            f"{scenario.data.kind!r} and model {scenario.model.kind!r}"
        )
    model, dataset = build_model_for_data(scenario, dataset, trained or inherited)
    check_own_code(scenario, model, strategy)
    task = Task(
        model=model,
        dataset=dataset,
        partition=partition,
        optimizer=build_optimizer(parts, model, dataset),
        codec=parts.codec.build(scenario.seed),
        seed=scenario.seed,
        global_rows=scenario.global_rows,
        schedule=Schedule(last_step=0),  # the real one follows from the task
        on_nonfinite=scenario.on_nonfinite,
        evaluated_rows=scenario.evaluate.max_rows,
        accumulation=strategy.steps.accumulation,
        inherited=inherited,
    )
    with value_errors_as(ScenarioError, f"scenario {scenario.name!r}: "):
        intervals = intervals or find_intervals(scenario, strategy, task)
    task = replace(task, schedule=build_schedule(scenario, strategy, task, intervals))
    _check_shapes(scenario, task)
    with value_errors_as(ScenarioError, f"scenario {scenario.name!r}: "):
        task.blocks(strategy.steps.num_blocks(scenario.world_size))
    task = with_block_weights(scenario, strategy, task)
    task = with_accountant(scenario, strategy.updates.privacy, _with_metrics(scenario, strategy, task))
    if (with_lengths := with_schedule_lengths(parts, task.schedule.last_step)) is not parts:
        strategy = with_lengths.strategy.build(scenario.seed)
        task = replace(task, optimizer=build_optimizer(with_lengths, model, dataset))
    _check_task(scenario, strategy, task)
    check_attackable(scenario, task)
    if dataset.sites:
        check_site_task(scenario, strategy, task)
    if (large := large_model(scenario, task)) is not None:
        _check_shapes(scenario, large.task(task))
        _check_task(scenario, strategy, large.task(task))
    experiment = _assemble_experiment(scenario, task, strategy, clock, is_timed=is_timed)
    _check_fragments(experiment)
    return experiment


def retime_experiment(experiment: Experiment, scenario: Scenario, clock: Clock | None = None) -> Experiment:
    """Return an experiment with the same task, for a scenario that differs only in network and compute times."""
    parts = with_schedule_lengths(with_library_chunks(fitted(scenario)), experiment.task.schedule.last_step)
    strategy = parts.strategy.build(scenario.seed)
    return _assemble_experiment(scenario, experiment.task, strategy, clock, is_timed=True)


def with_other_strategy(experiment: Experiment, scenario: Scenario, clock: Clock | None = None) -> Experiment:
    """Like `retime_experiment`, for the model `sized` with another strategy; the task must have its `accumulation`."""
    changed = retime_experiment(experiment, scenario, clock)
    with value_errors_as(ScenarioError, f"scenario {scenario.name!r}: "):
        experiment.task.blocks(changed.strategy.steps.num_blocks(scenario.world_size))
    _check_task(scenario, changed.strategy, experiment.task)
    return changed


def _assemble_experiment(
    scenario: Scenario, task: Task, strategy: Strategy, clock: Clock | None, *, is_timed: bool
) -> Experiment:
    large = large_model(scenario, task)
    large_lines = () if large is None else describe_large(scenario, task, large)
    counted, reason = resolve_flops_by_size(scenario, task, large)
    compute_lines = () if reason is None else [reason.note()]
    scenario = resolve_compute(counted, task, clock) if is_timed else scenario
    compute = seeded_compute(scenario)
    if is_timed:
        compute.load()
    faults = _load_faults(scenario)
    return Experiment(
        scenario=scenario,
        world_size=scenario.world_size,
        task=within_recordings(task, scenario, faults),
        strategy=with_faults(strategy, (spec.build(scenario.seed) for spec in scenario.faults)),
        topology=placed_topology(scenario),
        compute=compute,
        changes=_load_changes(scenario, strategy),
        faults=faults,
        large=large,
        assumptions=(
            *with_code("assumed-large-model", large_lines),
            *with_code("assumed-compute", compute_lines),
        ),
        batch_time_reason=reason,
    )


def scheduled_parts(experiment: Experiment) -> Iterator[tuple[str, PartSpec, float]]:
    """Yield the path, spec and start time [s] of each part that starts at a given time."""
    scenario = experiment.scenario
    yield "compute", scenario.compute, experiment.compute.begin(experiment.world_size)
    for i, (spec, change) in enumerate(zip(scenario.changes, experiment.changes, strict=True)):
        yield f"changes.{i}", spec, change.begin
    for i, (spec, fault) in enumerate(zip(scenario.faults, experiment.faults, strict=True)):
        yield f"faults.{i}", spec, fault.begin


def read_files(scenario: Scenario) -> None:
    """Read the files that a scenario names, as `build` does, but load no data.

    Raises:
        ScenarioError: a file is missing or invalid.
    """
    try:
        _load_changes(scenario, scenario.strategy.build())
        _load_faults(scenario)
        scenario.compute.build().load()
        if scenario.sweep is not None:
            _ = count_settings(scenario.sweep)
    except ScenarioError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: {error}") from None


def _load_changes(scenario: Scenario, strategy: Strategy) -> tuple[NetworkChange, ...]:
    changes: tuple[NetworkChange, ...] = tuple(spec.build(scenario.seed) for spec in scenario.changes)
    if not changes:
        return ()
    topology = build_network(scenario)
    for i, change in enumerate(changes):
        with value_errors_as(ScenarioError, f"changes.{i}."):
            change.load(topology)
    tcp = simulated_network(scenario, strategy, placed_topology(scenario)).tcp_model
    return tuple(change.with_tcp(tcp) if isinstance(change, PacketLoss) else change for change in changes)


def _load_faults(scenario: Scenario) -> tuple[Fault, ...]:
    faults = []
    for i, spec in enumerate(scenario.faults):
        with value_errors_as(ScenarioError, f"faults.{i}."):
            faults.append(spec.build(scenario.seed).load(scenario.world_size))
    return tuple(faults)


def build_network(scenario: Scenario) -> Topology:
    """Build the scenario's network for all ranks."""
    return placed_topology(scenario).build(scenario.num_ranks)


def placed_topology(scenario: Scenario) -> TopologyPart:
    """Return the network with the ranks placed on hosts; the result's `build` takes the number of ranks.

    Raises:
        ScenarioError: a file that describes the network has changed since the scenario was read.
    """
    with value_errors_as(ScenarioError, "topology."):
        topology: TopologyPart = scenario.topology.build(scenario.seed)
        if not scenario.topology.part.is_built_in:
            topology = replace(topology, build=RepeatableFunction("topology", scenario.seed, topology.build))
        return simulated_hosts(scenario).place(topology, scenario.num_servers)


def _with_metrics(scenario: Scenario, strategy: Strategy, task: Task) -> Task:
    """Return the task with the scenario's metrics; raise `ScenarioError` if the data or the outputs do not fit."""
    has_test_samples = len(task.dataset.test_inputs) > 0
    measures, schedule = build_metric_set(scenario, task.model, has_test_samples=has_test_samples), task.schedule
    criteria = [schedule.keep_best, schedule.target and schedule.target.criterion]
    of_test = ("test_loss", "test_accuracy", *(name for name in measures.of_loss if name.startswith("test_")))
    on_test = [criterion.metric for criterion in criteria if criterion and criterion.metric in of_test]
    on_test += [name for name, metric in measures.metrics.items() if metric.score is not None]
    if measures.of_workers:
        on_test.append("evaluate.per_worker")
    if task.model.scores_clients:
        on_test.append("evaluate= with a worker")
    if on_test and not has_test_samples:
        got = f"data {scenario.data.kind!r} has none"
        raise ScenarioError(f"scenario {scenario.name!r}: {on_test[0]} needs test samples; {got}")
    if not (measures.goals or measures.settings):
        return task
    if task.dataset.sites:
        measures = replace(measures, test_shards=[np.asarray(site.test_ids, int) for site in task.dataset.sites])
    elif measures.of_workers:
        blocks = task.blocks(strategy.steps.num_blocks(scenario.world_size))
        shards = [blocks.shard(block) for block in range(len(blocks.rows))]
        measures = replace(measures, test_shards=partition_test_samples(task.dataset, shards, scenario.seed))
    try:
        measured = replace(task, measures=measures.for_data(task.dataset, scenario.seed))
        measured.evaluator.check(jax.eval_shape(lambda: task.init.function(0, None).params))
    except Exception as error:  # a user's model may raise anything
        message = str(error) if type(error) is ValueError else format_error(error)
        raise ScenarioError(f"scenario {scenario.name!r}: evaluate.metrics: {message}") from None
    return measured


def _check_task(scenario: Scenario, strategy: Strategy, task: Task) -> None:
    with value_errors_as(ScenarioError, f"scenario {scenario.name!r}: "):
        if strategy.check_task is not None:
            strategy.check_task(task, scenario.world_size)
        check_batches(strategy, task, scenario.world_size)


def _check_fragments(experiment: Experiment) -> None:
    """Raise `ScenarioError` if the two models of `timed_as` must exchange the same fragments, but cannot."""
    num = experiment.strategy.updates.fragments
    if num == 1 or experiment.large is None or not experiment.needs_order:
        return
    small, large = (len(task.backward.leaf_nbytes) for task in (experiment.task, experiment.clock_task))
    if min(num, small) != min(num, large):
        raise ScenarioError(
            f"scenario {experiment.scenario.name!r}: strategy.fragments: expected at most {min(small, large)}; got "
            f"{num}. If workers may be lost or run freely, both models of timed_as need an array for each fragment; "
            f"the small one has {small}, and the large one {large} (timed_as.layers)"
        )


def _check_shapes(scenario: Scenario, task: Task) -> None:
    """Raise `ScenarioError` if the model is too large, or a part does not fit it or is impure; uses only shapes."""
    params = jax.eval_shape(lambda: task.init.function(0, None).params)
    if task.model.facts.has_values:
        check_memory(scenario, sum(math.prod(leaf.shape) * leaf.dtype.itemsize for leaf in jax.tree.leaves(params)))
    check_codecs(scenario, task, params)
    check_parts(scenario, task, params)
