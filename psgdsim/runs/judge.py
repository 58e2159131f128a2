"""Checks of an outcome that no single rank can make: divergence, disagreeing replicas, an early end."""

from __future__ import annotations

from psgdsim.base.errors import PeerLost, PsgdsimError, RankFailed, StrategyError
from psgdsim.core.metrics.base import PROBLEM
from psgdsim.core.trace import Outcome
from psgdsim.runs.preflight import Mode
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.warnings.rules import divergence


def check_divergence(experiment: Experiment, outcome: Outcome) -> None:
    """Fail a run that has diverged in updates that were never checked, or in the very last one."""
    if experiment.scenario.on_nonfinite == "fail" and outcome.error is None:
        how = divergence(experiment, outcome)
        outcome.error = None if how is None else PsgdsimError(how)


def judge(experiment: Experiment, mode: Mode, outcome: Outcome) -> None:
    """Validate a run that seems to have completed, or explain why losing a rank ended it."""
    if outcome.error is None:
        outcome.error = _disagreement(experiment, mode, outcome) or _early_end(experiment, outcome)
        outcome.error = outcome.error or _failed_metric(outcome)
    elif _is_loss(outcome.error) and not experiment.strategy.recovery.survives_loss:
        kind, why = experiment.scenario.strategy.kind, experiment.strategy.recovery.needs_all
        outcome.error.add_note(f"strategy {kind!r} cannot continue without a rank: {why}")


def _failed_metric(outcome: Outcome) -> PsgdsimError | None:
    """Return an error if a metric failed in the last evaluation."""
    problems = [row[PROBLEM] for row in outcome.evals if PROBLEM in row and row["step"] == outcome.evals[-1]["step"]]
    return PsgdsimError(problems[0]) if problems else None


def _is_loss(error: Exception) -> bool:
    """Whether a rank was lost after start-up."""
    return isinstance(error, PeerLost) or (isinstance(error, RankFailed) and error.where != "start-up")


def _disagreement(experiment: Experiment, mode: Mode, outcome: Outcome) -> StrategyError | None:
    """Return an error if ranks that should hold the same parameters do not."""
    if not outcome.is_exact or (mode == "sim" and experiment.scenario.execution == "batched"):
        return None  # replicas that were computed in different batches, or on unlike machines, may differ by rounding
    replicas = set(experiment.strategy.replicas(experiment.world_size))
    if outcome.membership is not None:
        replicas.intersection_update(outcome.membership.members)
    digests = {report.rank: report.digest for report in outcome.reports if report.rank in replicas}
    first = min(digests, default=0)
    odd = [rank for rank, digest in digests.items() if digest != digests[first]]
    if not odd:
        return None
    return StrategyError(
        f"rank {odd[0]} ends with other parameters than rank {first} (sha256 {digests[odd[0]][:12]}... against "
        f"{digests[first][:12]}...), which this strategy rules out; the machines' arithmetic differs"
    )


def _early_end(experiment: Experiment, outcome: Outcome) -> StrategyError | None:
    """Return an error if the programs ended although no stop rule says so."""
    schedule = experiment.task.schedule
    steps = experiment.num_steps([row for report in outcome.reports for row in report.rows])
    if steps and (schedule.max_time is not None or schedule.is_stopped(outcome.evals)):
        return None
    if steps >= schedule.last_step:
        return None
    return StrategyError(
        f"the strategy's programs ended after step {steps} of {schedule.last_step:g}; a program ends every step with "
        "node.checkpoint and continues until that returns False"
    )
