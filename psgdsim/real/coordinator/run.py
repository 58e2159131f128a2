"""Run an experiment in real mode: rendezvous, warm-up, training and the collection of reports."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.base.io.row_series import chain_rows
from psgdsim.base.output.diagnostics import with_code
from psgdsim.base.output.log import logger
from psgdsim.base.system.signals import pass_on, route_interrupts
from psgdsim.base.types import Params
from psgdsim.core.metrics.mean_model import Replicas, mean_models
from psgdsim.core.trace import PAUSED_STAGE, Outcome, ProgressCallback, RunJournal
from psgdsim.core.views.groups import RankGroups
from psgdsim.core.views.rules import describe_ranks
from psgdsim.real.control import messages
from psgdsim.real.coordinator.barriers import TrainingController
from psgdsim.real.coordinator.checkpoints import CheckpointCollector
from psgdsim.real.coordinator.group import ProcessGroup
from psgdsim.real.coordinator.health import LiveRunStatus
from psgdsim.real.coordinator.launching import LaunchCommands
from psgdsim.real.coordinator.members import Member, SignalReceived
from psgdsim.real.coordinator.membership import ProcessLayout
from psgdsim.real.coordinator.restarts import RestartTracker
from psgdsim.real.coordinator.results import ReportCollector
from psgdsim.real.coordinator.rows import StepRowStore
from psgdsim.real.coordinator.setup import (
    choose_token,
    default_commands,
    plain_layout,
    run_in_a_loop,
    with_certificates,
)
from psgdsim.real.coordinator.stall import StallDetector
from psgdsim.real.inputs import InputDigests, is_plugin
from psgdsim.real.launchers import launch
from psgdsim.real.record_format import RecordFile
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.relay import relay_machine
from psgdsim.scenario.experiment import Experiment

MIN_MESSAGE_NBYTES: Final = 2**31
MODELS_PER_MESSAGE: Final = 16
"""The default of `real.max_message` is `MIN_MESSAGE_NBYTES` plus the size of this many models.

A state with an optimizer and error feedback has several models.
"""


def run_real(
    experiment: Experiment,
    scenario_text: str,
    *,
    progress: ProgressCallback | None = None,
    journal: RunJournal | None = None,
    hosts: HostsFile | None = None,
    output: Path | None = None,
    commands: LaunchCommands | None = None,
    make_group: Callable[..., ProcessGroup] = ProcessGroup,
    restarts: RestartTracker | None = None,
    inputs: InputDigests | None = None,
) -> Outcome:
    """Run an experiment as processes that talk TCP.

    Args:
        experiment: the experiment to run.
        scenario_text: the scenario from which every worker rebuilds the experiment.
        progress: called with the progress of the first counting rank.
        journal: records the run's stages, and periodically writes partial results.
        hosts: the machines on which to start the ranks, if not this one.
        output: a folder for a file with the output of each rank that prints anything.
        commands: how to start a worker and the relay, if not as `psgdsim worker` and `psgdsim relay`.
        make_group: replaces `ProcessGroup`, as in an emulated run.
        restarts: decides whether another attempt follows; None means no restart.
        inputs: the plugins and the data that the ranks must have too.

    Returns:
        The outcome. After a failure, `error` is set and the other fields hold the partial results.

    Raises:
        ScenarioError: the token or the certificates cannot be used, or the hosts do not fit.
    """
    launch.check_system(experiment.num_ranks)
    hosts = with_certificates(hosts)
    token = choose_token(experiment.scenario.real, is_launched=hosts is not None)

    coordinator = Coordinator(
        experiment,
        scenario_text,
        token=token,
        hosts=hosts,
        output=output,
        progress=progress,
        journal=journal,
        make_group=make_group,
        restarts=restarts,
        inputs=inputs,
    )
    with route_interrupts(coordinator.interrupt):
        outcome = run_in_a_loop(lambda: coordinator.run(commands or default_commands()))
    if coordinator.signum and outcome.error is None:  # too late to stop this run, but the caller must still stop
        pass_on(coordinator.signum)
    return outcome


def _plan_layout(experiment: Experiment, hosts: HostsFile | None, restarts: RestartTracker | None) -> ProcessLayout:
    """Return the processes that an attempt of a run needs."""
    port = None if restarts is None else restarts.port
    run_key = secrets.token_hex(16) if restarts is None else restarts.run_key
    settings, recovery = experiment.scenario.real, experiment.strategy.recovery
    layout = plain_layout(experiment.scenario, hosts, port)
    has_relay = relay_machine(experiment.scenario, hosts) is not None
    is_manual, elasticity = not layout.is_launched, recovery.elasticity
    is_replaced = experiment.server_takes_workers_back
    needed = None
    if elasticity is not None:
        needed = experiment.world_size if elasticity.waits else elasticity.min_workers
    return replace(
        layout,
        num_servers=experiment.num_ranks - experiment.world_size,
        model_rank=experiment.counting_ranks[0],
        has_relay=has_relay,
        relay_host=hosts.relay if hosts is not None and has_relay else None,
        min_workers=needed,
        saved_ranks=() if experiment.resumed is None else tuple(experiment.resumed.ranks),
        takes_spares=is_manual and (elasticity is not None or is_replaced or experiment.task.schedule.is_saved),
        groups=RankGroups() if elasticity is None else elasticity.groups,
        ticket=messages.Ticket(run_key, settings.join_timeout) if elasticity is not None or is_replaced else None,
    )


def _max_frame_nbytes(experiment: Experiment) -> int:
    """Return the size of the largest frame that a process accepts [byte]."""
    default = MIN_MESSAGE_NBYTES + MODELS_PER_MESSAGE * sum(experiment.task.backward.leaf_nbytes)
    return int(experiment.scenario.real.max_message or default)


def _paused_stage(num_needed: int, missing: Sequence[int]) -> str:
    """Return the stage name of a run that is waiting for missing ranks."""
    quantity = f"{num_needed} of " if 0 < num_needed < len(missing) else ""
    return f"{PAUSED_STAGE}: waiting for {quantity}{describe_ranks(missing)}"


class Coordinator:
    """The coordinator of one attempt of a run, from launching the first process to collecting the last report.

    Args:
        text: the scenario text sent to the workers.
        token: the shared secret that authenticates every process.
        hosts: the machines on which to start the ranks, if not this one.
        output: a folder for each rank's output file.
        progress: called with the progress of the first counting rank.
        journal: records the run's stages, and periodically writes partial results.
        make_group: replaces `ProcessGroup`.
        restarts: decides whether another attempt follows.
        inputs: the plugins and the data that the ranks must have too.
    """

    def __init__(
        self,
        experiment: Experiment,
        text: str,
        *,
        token: str,
        hosts: HostsFile | None = None,
        output: Path | None = None,
        progress: ProgressCallback | None,
        journal: RunJournal | None = None,
        make_group: Callable[..., ProcessGroup] = ProcessGroup,
        restarts: RestartTracker | None = None,
        inputs: InputDigests | None = None,
    ) -> None:
        self._experiment = experiment
        self._scenario_text = text
        self._progress = progress
        self._journal = journal
        self._schedule = experiment.task.schedule
        self._restarts, self._is_restarted = restarts, restarts is not None and restarts.last_failure is not None
        self.signum, self._stage = 0, ""
        self._is_paused = False
        self._relay_machine = relay_machine(experiment.scenario, hosts)
        layout = _plan_layout(experiment, hosts, restarts)
        self._group = make_group(layout, token=token, output=output, on_heartbeat=self._on_heartbeat)
        self._membership = self._group.membership
        self._stall_detector = StallDetector()
        self._inputs = inputs or {}
        self._rows = StepRowStore(experiment, self._membership, journal)
        if experiment.resumed is not None:
            experiment = replace(experiment, resumed=self._rows.restore(experiment.resumed))
        self._training = TrainingController(
            experiment, self._group.supervisor, inputs, None if journal is None else journal.row_file
        )
        if restarts is not None and (views := self._training.views) is not None:
            views.quorum.history = restarts.history = restarts.history or views.quorum.history
        if restarts is not None:
            self._training.downtimes = restarts.downtimes
        self._saver = CheckpointCollector(
            experiment,
            journal,
            self._rows,
            self._training.evaluations,
            lambda: self._training.counting_ranks,
            self._confirm_saved,
        )
        resumed = experiment.resumed
        uncounted_steps = resumed.step if resumed is not None and experiment.is_server_driven else 0
        self._live_status = LiveRunStatus(self._membership, self._training, self._rows, uncounted_steps)
        model_holders = [*experiment.counting_ranks, *experiment.strategy.replicas(experiment.world_size)]
        self._collector = ReportCollector(
            self._group.supervisor, self._training, model_holders, scores_mean=experiment.task.measures.scores_mean
        )
        self._loop: asyncio.AbstractEventLoop | None = None
        self._run_id = secrets.token_hex(16)

    def interrupt(self, signum: int) -> None:
        """Let a signal end the run; may be called from any thread, at any time."""
        event, self.signum = SignalReceived(signum), signum
        if self._loop is None:
            self._membership.events.put_nowait(event)
            return
        with contextlib.suppress(RuntimeError):  # the loop is closed: the run has ended
            self._loop.call_soon_threadsafe(self._membership.events.put_nowait, event)

    async def run(self, commands: LaunchCommands) -> Outcome:
        """Run to the end, or to the first failure; no process outlives this call."""
        error: PsgdsimError | Interrupted | None = None
        timeout = 0.0
        restarts = self._restarts
        is_restart = False
        self._loop = asyncio.get_running_loop()
        try:
            await self._train(commands)
            self._enter_stage("collecting reports")
            await self._collector.collect()
            self._training.compare_replicas()
            await self._saver.finish()
            timeout = launch.STOP_TIMEOUT
        except (PsgdsimError, Interrupted) as failure:
            error, self._membership.on_rejoin = failure, None
            self._training.record_failure_time()
            if restarts is not None:
                restarts.port = self._group.port
                restarts.record_failure(failure, self._group.supervisor, self._training)
                is_restart = restarts.is_due and self._membership.is_manual
            is_deserted = self._training.views is not None and self._training.views.is_deserted
            missing = await self._collector.collect_partial(failure, is_restart=is_restart, is_deserted=is_deserted)
            self._membership.warnings += with_code("missing-results", missing)
            await self._saver.flush()
            timeout = launch.STOP_TIMEOUT if is_deserted else 0.0
        finally:
            await self._group.stop(timeout=timeout, is_restart=is_restart and not self.signum)
        if self.signum and restarts is not None and restarts.is_due:
            error, restarts.is_due = Interrupted(self.signum), False
        if self._training.has_begun:
            self._rows.write_index()
        outcome = self._build_outcome(error)
        if error is None:
            outcome.note_unfinished_pause()
        return outcome

    async def _train(self, commands: LaunchCommands) -> None:
        membership, restarts = self._membership, self._restarts
        self._report_rendezvous(membership.layout.num_lacking(()))
        await self._group.start(commands, self._report_rendezvous)
        self._enter_stage("compiling")
        for member in sorted(membership.members, key=lambda member: member.rank):
            self._send_welcome(member)
        if self._training.views is not None:
            membership.on_rejoin = self._send_welcome
        await self._training.warm_up()
        if self._experiment.is_server_driven:
            membership.on_rejoin = self._send_welcome
        self._enter_stage("training")
        self._rows.reset_index()
        outage = None if restarts is None else restarts.outage
        start_time = None if restarts is None else restarts.begin_attempt()
        await self._training.run(start_time, outage.down if outage else ())

    def _enter_stage(self, stage: str) -> None:
        if self._journal is not None and stage != self._stage:
            self._journal.enter_stage(stage)
        self._stage = stage

    def _report_rendezvous(self, num_needed: int) -> None:
        """Report the stage of the rendezvous."""
        layout = self._membership.layout
        if self._is_restarted and not layout.is_launched and num_needed:
            missing = [rank for rank in self._membership.status().missing if rank < layout.num_ranks]
            self._enter_stage(_paused_stage(num_needed, missing))
        else:
            is_local = layout.settings.processes == "local"
            num_processes = layout.num_ranks - len(layout.local_servers)
            self._enter_stage(f"{'starting' if is_local else 'waiting for'} {num_processes} processes")

    def _report_pause(self) -> bool:
        """Report whether training is paused, and which ranks are awaited; return True if paused."""
        awaited, views = self._training.awaited_ranks, self._training.views
        num_needed = self._membership.layout.num_lacking(views.idle_ranks) if awaited and views is not None else 0
        stage = _paused_stage(num_needed, awaited)
        if awaited and stage != self._stage:
            logger.info(stage)
        if awaited or self._is_paused:
            self._enter_stage(stage if awaited else "training")
        self._is_paused = bool(awaited)
        return self._is_paused

    def _on_heartbeat(self, member: Member) -> None:
        """Report the counting rank's progress, and check for a deadlock.

        Raises:
            Deadlock: no rank can make progress.
        """
        beat, workers = member.progress, self._membership.workers
        beats = {worker.name: worker.progress for _, worker in sorted(workers.items()) if not worker.is_lost}
        deadlock = (
            None if self._membership.is_incomplete else self._stall_detector.find_deadlock(beats, time.perf_counter())
        )
        if deadlock is not None:
            raise deadlock
        views = self._training.views
        if views is not None and beat.has_notice:
            views.on_notice(member)
        elif views is not None and views.quorum.paused_until is not None:
            views.apply_decisions()
        is_paused = self._training.has_begun and self._report_pause()
        if self._is_restarted and not self._training.has_begun:  # the live results are still those of the last attempt
            return
        is_lead = member is workers.get(self._training.lead_rank) and beat.step > 0
        if is_lead:
            self._rows.write_index_if_due()
            self._request_checkpoint(beat.step)
        if is_lead and self._progress is not None and not is_paused:
            loss = workers[0].progress.loss if member.is_server else beat.loss  # a server has none
            self._progress(beat.time, beat.step, self._schedule.last_step, loss, self._live_status.sent_nbytes)
        if self._journal is not None and self._journal.is_due:
            self._journal.write(self._live_status)

    def _request_checkpoint(self, step: int) -> None:
        """Ask all ranks for their state if a checkpoint is due."""
        self._saver.save_complete()
        last = self._saver.schedule_checkpoint(step, time.perf_counter())
        if last is not None:
            self._membership.send_all(
                [member for member in self._membership.present if not member.is_rejoining], messages.SaveRequest(last)
            )

    def _send_welcome(self, member: Member) -> None:
        """Send the rank, peers and scenario to a process, which then connects, and warms up unless rejoining."""
        membership, scenario = self._membership, self._experiment.scenario
        timeout = scenario.real.heartbeat_timeout
        member.channel.timeout = timeout
        member.stage = "warm-up"
        self._rows.attach(member)
        max_frame = _max_frame_nbytes(self._experiment)
        member.accept_parcels(max_frame * self._experiment.num_ranks, self._saver.on_parcel, self._saver.fetch_arrays)
        if self._journal is not None:
            on_error = partial(membership.warn, "missing-results")
            member.on_record_chunk = RecordFile(self._journal.run_folder, member.rank, member.incarnation, on_error).add
        others = [
            *(other for _, other in sorted(membership.workers.items())),
            *([membership.relay] if membership.relay else []),
        ]
        welcome = messages.Welcome(
            rank=member.rank,
            num_ranks=self._experiment.num_ranks,
            scenario=self._scenario_text,
            name=scenario.name,
            peers=[other.address for other in others],
            run_id=self._run_id,
            max_frame=max_frame,
            heartbeat_timeout=timeout,
            first_step=1 if self._experiment.resumed is None else self._experiment.resumed.step + 1,
            incarnation=member.incarnation,
            absent=[
                other.rank
                for other in others
                if other.is_lost or (member.incarnation > 1 and other.stage == "start-up")
            ],
            neighbours=[rank for rank, other in sorted(membership.workers.items()) if other.host == member.host],
            relay_neighbours=membership.relay_neighbours,
            folder=None if self._journal is None else bytes(self._journal.run_folder.absolute()),
            plugins={name: digests for name, digests in self._inputs.items() if is_plugin(name)},
            inputs=[name for name in self._inputs if not is_plugin(name)],
            store_port=self._group.store_port,
            intervals=self._schedule.intervals,
            repeated_rounds=self._experiment.repeated_rounds,
            site=member.site,
            # The machines of an emulation are all on this one, whose CPU must keep up with their links.
            should_encrypt=scenario.real.encrypt and scenario.real.emulate == "none",
        )
        if (agreement := self._experiment.task.dataset.agreement) is not None and member is not membership.relay:
            for part in messages.split_into_parts("site", agreement.as_json()):
                member.channel.post(part)
        membership.send_all([member], welcome)

    def _confirm_saved(self, step: int) -> None:
        training = (member for member in self._membership.present if member.stage == "training")
        evaluating = [member for member in training if member.rank == self._training.lead_rank]
        self._membership.send_all(evaluating, messages.EvaluationsStored(step))

    def _final_models(self, sent: Replicas) -> list[Params]:
        """Return the run's result; several workers send their models if no rank is left to compute their mean."""
        task = self._experiment.task
        if task.measures.scores_mean and len(sent) > 1:
            of_workers = {rank: models for rank, models in sent.items() if rank < self._experiment.world_size}
            return [mean.params for mean in mean_models(task.model, of_workers)]
        return list(sent[min(sent)]) if sent else []

    def _build_outcome(self, error: PsgdsimError | Interrupted | None) -> Outcome:
        workers = [member for _, member in sorted(self._membership.workers.items())]
        copied = self._collector.relayed_nbytes
        reports = []
        for member in workers:
            if member.report is None:
                continue
            member.report.host = member.host
            member.report.control_nbytes += member.channel.sent_nbytes
            if self._membership.has_proxies:  # a rank does not see the second leg, so the summary gives no total
                member.report.remote_nbytes = 0
            if copied is not None:
                member.report.relay_nbytes = copied.get(member.rank, 0)
            reports.append(member.report)
        return Outcome(
            time=max(self._training.time, self._experiment.end_time(reports)),
            reports=reports,
            evals=chain_rows([self._training.evaluations.rows]),
            models=self._final_models({member.rank: member.models for member in workers if member.models}),
            error=error,
            warnings=self._membership.warnings,
            machines=[member.location for member in workers],
            devices=[member.device or "unknown" for member in workers]
            if any(member.device for member in workers)
            else [],
            relay=self._relay_machine,
            is_exact=self._training.is_exact,
            lost_rows=chain_rows(member.lost_rows for member in workers),
            earlier_rows=self._rows.earlier_series,
            lost_nbytes={member.rank: member.lost_nbytes for member in workers},
            membership=None if self._training.views is None else self._training.views.quorum.history,
            downtimes=list(self._training.downtimes),
            triggered_faults=self._group.triggered_faults,
            personal=next((member.personal for member in workers if member.models), {}),
        )
