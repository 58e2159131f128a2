"""Collect the results of a simulation that has stopped."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params
from psgdsim.core.trace import Outcome, RankReport
from psgdsim.sim import ways
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.ranks.services import Run
from psgdsim.sim.recovery.restarts import Restarts
from psgdsim.sim.recovery.resuming import Resuming
from psgdsim.sim.values import Digests, Values, known, numbers
from psgdsim.sim.values.ahead import Ahead, are_ready
from psgdsim.sim.values.evaluations import Evaluations
from psgdsim.sim.values.side_by_side import SideBySide

RUN_OUT: Final = Diagnostic(
    "out-of-time", "max_time has passed while the run waited for workers, so its result is the last checkpoint"
)


class _Run(Run, Protocol):
    values: Values
    evaluations: Evaluations
    restarts: Restarts
    resuming: Resuming

    @property
    def distinct_nodes(self) -> Sequence[Rank]: ...


def outcome_of(run: _Run, *, can_compute: bool) -> Outcome:
    """Return a run's outcome; without `can_compute`, it has only the values that are already computed."""
    reports = _reports(run, can_compute=can_compute)
    outcome = Outcome(
        time=run.experiment.end_time(reports),
        reports=reports,
        evals=run.evaluations.rows(has_failed=not can_compute),
        models=[],
        links=run.cluster.link_stats.reports(run.env.now),
        network_events=run.cluster.notes.network,
        membership=run.members.history,
        downtimes=list(run.cluster.downtimes),
        ways=_ways_of(run),
    )
    models = run.members.first.models
    # The first counting rank has waited for its models, so they outlive the errors of ranks that ran ahead.
    if can_compute or (isinstance(run.values, Ahead) and are_ready(models)):
        outcome.models = numbers(list(models))
    if can_compute:
        outcome.personal = numbers(run.personal.known)
        outcome.drift = _drift(run, reports)
    if isinstance(run.values, SideBySide):
        outcome.devices = run.values.device_names
    if run.experiment.may_restart or run.restarts.done:
        outcome.restarts = run.restarts.done
    if run.restarts.has_run_out:
        outcome.warnings.append(RUN_OUT)
    outcome.error = run.failure.located()
    if outcome.error is not None or run.restarts.has_run_out:
        outcome.time = float(run.env.now)
    return outcome


def _drift(run: _Run, reports: Sequence[RankReport]) -> float:
    """Return `Outcome.drift`; only replicas with different digests are read."""
    replicas = run.experiment.strategy.replicas(run.experiment.world_size)
    distinct = {each.digest: each.rank for each in reports if each.rank in replicas and run.nodes[each.rank].is_up}
    if len(distinct) < 2:
        return 0.0
    models: dict[int, Sequence[Params]] = {}
    for node in run.distinct_nodes:
        models |= zip(node.ranks, node.models_of_each(), strict=True)
    vectors = (_vector(models[rank]) for rank in distinct.values())
    first = next(vectors)
    with np.errstate(all="ignore"):  # a run may have diverged
        gaps = [np.abs(each - first).max(initial=0.0) if each.shape == first.shape else np.inf for each in vectors]
        return float(np.max(gaps) / np.abs(first).max(initial=0.0))


def _vector(models: Sequence[Params]) -> Array:
    leaves = jax.tree.leaves(numbers(list(models)))
    return np.concatenate([np.zeros(0), *(np.asarray(leaf, np.float64).ravel() for leaf in leaves)])


def _ways_of(run: _Run) -> list[str]:
    used = set(run.ways_used)
    if not run.has_values:
        used.add(ways.NO_VALUES)
    if run.experiment.large is not None:
        used.add(ways.TIMED_AS)
    if isinstance(run.values, Ahead) or (isinstance(run.values, SideBySide) and run.values.is_parallel):
        used.add(ways.SIDE_BY_SIDE)
    return ways.names_of(used)


def _reports(run: _Run, *, can_compute: bool) -> list[RankReport]:
    read = numbers if can_compute else known
    digests = Digests() if can_compute else None
    return [report for node in run.distinct_nodes for report in run.resuming.archive.reports(node, read, digests)]
