"""Collect the results of a simulation that has stopped."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from psgdsim.base.lazy import jax, np
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.types import Array, Params
from psgdsim.core.metrics.mean_model import mean_models
from psgdsim.core.trace import Outcome, RankReport
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.node.steps import StepEndHandler
from psgdsim.sim.ranks.services import SimContext
from psgdsim.sim.recovery.restarts import RestartManager
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.values import DigestCache, ValueBackend, contents_if_ready, to_numpy
from psgdsim.sim.values.async_torch import AsyncTorchBackend
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.handles import are_ready
from psgdsim.sim.values.parallel import ParallelBackend
from psgdsim.sim.values.tape.backend import TapeBackend

OUT_OF_TIME_WARNING: Final = Diagnostic(
    "out-of-time", "max_time has passed while the run waited for workers, so its result is the last checkpoint"
)


class _OutcomeContext(SimContext, Protocol):
    values: ValueBackend
    evaluations: SimEvaluations
    restarts: RestartManager
    resuming: ResumeManager
    steps: StepEndHandler


def collect_outcome(run: _OutcomeContext, *, can_compute: bool) -> Outcome:
    """Return a run's outcome; without `can_compute`, only values that are already computed are included."""
    if can_compute and run.failure.error is None:  # a member that was cut off may never have ended the last step
        run.barrier.completion.complete_until(math.inf)
    reports = _rank_reports(run, can_compute=can_compute)
    outcome = Outcome(
        time=run.experiment.end_time(reports),
        reports=reports,
        evals=run.evaluations.rows(has_failed=not can_compute),
        models=[],
        links=run.cluster.link_stats.reports(run.env.now),
        network_events=run.cluster.event_log.network_events,
        dropped_network_events=run.cluster.event_log.num_dropped,
        timeline_end=run.cluster.timeline_budget.timeline_end,
        membership=run.members.history,
        downtimes=list(run.cluster.downtimes),
        triggered_faults=frozenset(run.faults.triggered),
        ways=_fast_path_names(run),
    )
    if can_compute:
        add_models(run, outcome)
    elif isinstance(run.values, AsyncTorchBackend) and are_ready(run.members.leader.models):
        # The first counting rank has waited for its models, so they outlive the errors of ranks that ran ahead.
        outcome.models = to_numpy(list(run.members.leader.models))
    if isinstance(run.values, ParallelBackend):
        outcome.devices = run.values.device_names
    if run.experiment.may_restart or run.restarts.records:
        outcome.restarts = run.restarts.records
    if run.restarts.is_out_of_time:
        outcome.warnings.append(OUT_OF_TIME_WARNING)
    outcome.error = run.failure.located_error()
    if outcome.error is not None or run.restarts.is_out_of_time:
        outcome.time = float(run.env.now)
    outcome.note_unfinished_pause()
    return outcome


def add_models(run: _OutcomeContext, outcome: Outcome) -> None:
    """Fill in the final models of a run with values, their digests and their drift."""
    task = run.experiment.task
    digests = DigestCache()
    for report, node in zip(outcome.reports, run.nodes, strict=True):
        report.digest = digests.digest(node.models)
    outcome.models = to_numpy(list(run.members.leader.models))
    if task.measures.scores_mean:
        means = mean_models(task.model, to_numpy(run.steps.final_replicas()))
        outcome.models = [mean.params for mean in means] or outcome.models
    outcome.personal = to_numpy(run.personal.committed)
    models = {node.rank: node.models for node in run.nodes if node.is_up}
    outcome.drift = replica_drift(run.experiment, outcome.reports, models)


def replica_drift(
    experiment: Experiment, reports: Sequence[RankReport], models: Mapping[int, Sequence[Params]]
) -> float:
    """Return `Outcome.drift`; only replicas with different digests are read."""
    replicas = experiment.strategy.replicas(experiment.world_size)
    distinct = {report.digest: report.rank for report in reports if report.rank in replicas and report.rank in models}
    if len(distinct) < 2:
        return 0.0
    vectors = (_flatten_models(models[rank]) for rank in distinct.values())
    first = next(vectors)
    with np.errstate(all="ignore"):  # a run may have diverged
        gaps = [
            np.abs(vector - first).max(initial=0.0) if vector.shape == first.shape else np.inf for vector in vectors
        ]
        return float(np.max(gaps) / np.abs(first).max(initial=0.0))


def _flatten_models(models: Sequence[Params]) -> Array:
    leaves = jax.tree.leaves(to_numpy(list(models)))
    return np.concatenate([np.zeros(0), *(np.asarray(leaf, np.float64).ravel() for leaf in leaves)])


def _fast_path_names(run: _OutcomeContext) -> list[str]:
    used = set(run.ways_used)
    if not run.has_values:
        used.add(fast_paths.NO_VALUES)
    if run.experiment.large is not None:
        used.add(fast_paths.TIMED_AS)
    values = run.values
    if isinstance(values, TapeBackend):
        used.add(fast_paths.TAPE)
    if isinstance(values, AsyncTorchBackend | ParallelBackend) and values.is_parallel:
        used.add(fast_paths.SIDE_BY_SIDE)
    return fast_paths.ordered_names(used)


def _rank_reports(run: _OutcomeContext, *, can_compute: bool) -> list[RankReport]:
    read = to_numpy if can_compute else contents_if_ready
    report = run.resuming.archive.report
    return [report(node.log, read, "", len(node.mailbox.unread)) for node in run.nodes]
