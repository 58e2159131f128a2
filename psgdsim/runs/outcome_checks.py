"""Checks of an outcome that no single rank can make: divergence, disagreeing replicas, an early end."""

from __future__ import annotations

import math
from array import array
from typing import Final

from psgdsim.base.errors import PeerLost, PsgdsimError, RankFailed, RunError, StrategyError
from psgdsim.base.io.row_series import chain_rows
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.base.units import time_text
from psgdsim.core.metrics.base import ERROR_KEY
from psgdsim.core.trace import Outcome
from psgdsim.runs.results.summary import last_evaluation
from psgdsim.runs.workload import Mode
from psgdsim.scenario.disturbances.fault_kinds import ByzantineFault
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.warnings.rules import divergence_warning
from psgdsim.strategies.federated.own_rule import IGNORES_UPDATES_COLUMN

MAX_DRIFT: Final = 1e-3
"""The largest `Outcome.drift` that rounding explains."""

MAX_LAG: Final = 0.1
"""How far a worker may lag the servers without counting as a straggler, as a share of a mean step."""

UNREPLICATED_HINT: Final = "Strategy(..., models=Models(is_replicated=False))"
SERVER_ONLY_HINT: Final = (
    "write Strategy(..., is_lock_step=False), and let workers call node.end_step(step) instead of node.checkpoint"
)
ENCODE_HINT: Final = (
    "Before sending an update, write: "
    "update, encoder = await node.compute(task.encode, update, encoder, node.rank, step), "
    "starting from encoder = await node.compute(task.init_codec, params)"
)


def add_warning(outcome: Outcome, code: str, text: str) -> None:
    """Add a warning to an outcome whose other warnings are already logged, and log it."""
    outcome.warnings.append(Diagnostic(code, text))
    logger.info(outcome.warnings[-1])


def check_divergence(experiment: Experiment, outcome: Outcome) -> None:
    """Fail a run that has diverged in updates that were never checked, or in the very last one."""
    if experiment.scenario.on_nonfinite == "fail" and outcome.error is None:
        reason = divergence_warning(experiment, outcome)
        outcome.error = None if reason is None else PsgdsimError(reason)


def log_cut_timeline(experiment: Experiment, outcome: Outcome) -> None:
    """Say what the timeline lacks, if anything."""
    if outcome.error is not None or not any(report.dropped_events for report in outcome.reports):
        return
    end = outcome.timeline_end
    if end is None:
        advice = "" if experiment.scenario.trace == "full" else "; trace: full keeps more"
        logger.info(f"trace: the timeline is cut at its limit of events{advice}")
        return
    kept = f"the first {time_text(end)} of {time_text(outcome.time)}" if end < outcome.time else "all steps"
    if experiment.faults and end < outcome.time:
        kept += ", and steps around faults"
    num_shown = sum(bool(report.events) for report in outcome.reports)
    if num_shown < len(outcome.reports):
        kept += f", for {num_shown} of {len(outcome.reports)} ranks"
    logger.info(f"trace: the timeline has {kept}; trace: full keeps all, but is slower")


def validate_outcome(experiment: Experiment, mode: Mode, outcome: Outcome) -> None:
    """Validate a run that seems to have completed, or explain why losing a rank ended the run."""
    if outcome.error is None:
        outcome.error = _replica_mismatch(experiment, mode, outcome) or _early_end_error(experiment, outcome)
        outcome.error = outcome.error or _metric_error(outcome) or _honest_attackers_error(experiment, outcome)
        outcome.error = outcome.error or _ignored_attackers_error(experiment, outcome)
        outcome.error = outcome.error or _unused_codec_error(experiment, outcome)
        outcome.error = outcome.error or _skipped_workers_error(experiment, outcome)
        _log_unscored_server(experiment)
    elif _is_rank_loss(outcome.error) and not (experiment.strategy.recovery.survives_loss or outcome.restarts):
        kind, reason = experiment.scenario.strategy.kind, experiment.strategy.recovery.needs_all
        outcome.error.add_note(f"strategy {kind!r} cannot continue without a rank: {reason}")


def _metric_error(outcome: Outcome) -> PsgdsimError | None:
    """Return an error if a metric failed in the last evaluation."""
    problems = [row[ERROR_KEY] for row in last_evaluation(outcome.evals) if ERROR_KEY in row]
    return PsgdsimError(problems[0]) if problems else None


def _honest_attackers_error(experiment: Experiment, outcome: Outcome) -> StrategyError | None:
    """Return an error if byzantine workers have made steps in a user's strategy, but had no update to falsify."""
    if experiment.scenario.strategy.part.is_built_in:
        return None
    for i, fault in enumerate(experiment.faults):
        if not isinstance(fault, ByzantineFault) or fault.falsification.attack is not None:
            continue
        attackers = [report for report in outcome.reports if report.rank in (fault.ranks or ())]
        if any(report.rows for report in attackers) and not any(report.has_postprocessed for report in attackers):
            return StrategyError(
                f"faults.{i}: the byzantine workers were honest, because they falsify what they pass to task.encode, "
                f"which they never called. {ENCODE_HINT}"
            )
    return None


def _unused_codec_error(experiment: Experiment, outcome: Outcome) -> StrategyError | None:
    """Return an error if a user's strategy has made steps, but has bypassed what acts on encoded updates."""
    if experiment.scenario.strategy.part.is_built_in or not any(report.rows for report in outcome.reports):
        return None
    if unused := _unused_coding(experiment, outcome):
        kind = experiment.scenario.strategy.kind
        return StrategyError(f"{unused} had no effect: strategy {kind!r} never called task.encode. {ENCODE_HINT}")
    return None


def _unused_coding(experiment: Experiment, outcome: Outcome) -> str | None:
    """Name the postprocessor, the codec or the guard against non-finite updates, if a run has never applied it."""
    scenario, reports = experiment.scenario, outcome.reports
    if experiment.strategy.updates.is_postprocessed and not any(report.has_postprocessed for report in reports):
        return "the postprocessor"
    tasks = (experiment.task, experiment.clock_task)  # a retimed run only plays the second
    if any(task.has_coded for task in tasks) or any(report.seconds["encode"] for report in reports):
        return None
    if not experiment.task.codec.is_identity:
        return f"codec {scenario.codec.kind!r}"
    return "on_nonfinite: skip" if scenario.on_nonfinite == "skip" else None


def _ignored_attackers_error(experiment: Experiment, outcome: Outcome) -> PsgdsimError | None:
    """Return an error if byzantine clients have falsified updates that the model's `aggregate` has never read."""
    if experiment.task.model.server_rule is None:
        return None
    rows = chain_rows([report.rows for report in outcome.reports if report.rank == experiment.world_size])
    for i, fault in enumerate(experiment.faults):
        if not (isinstance(fault, ByzantineFault) and fault.falsifies_updates):
            continue
        attacked = [row for row in rows if row.get("clients") and row["step"] >= fault.falsification.first_step]
        if attacked and all(row.get(IGNORES_UPDATES_COLUMN) for row in attacked):
            return PsgdsimError(
                f"faults.{i}: byzantine clients falsify reply.update, which aggregate has not read during the attack; "
                "let train return wrong values for some values of worker.rank instead"
            )
    return None


def _is_rank_loss(error: RunError) -> bool:
    """Whether a rank was lost after start-up."""
    return isinstance(error, PeerLost) or (isinstance(error, RankFailed) and error.where != "start-up")


def _replica_mismatch(experiment: Experiment, mode: Mode, outcome: Outcome) -> StrategyError | None:
    """Return an error if ranks that should hold the same parameters do not; after an unforeseen end, only warn."""
    digests = _replica_digests(experiment, outcome)
    first = min(digests, default=0)
    differing = [rank for rank, digest in digests.items() if digest != digests[first]]
    if not differing or _is_rounding(experiment, mode, outcome):
        return None
    # A server tells more about the cause.
    rank = max(differing) if max(differing) >= experiment.world_size else min(differing)
    size = f", by up to {outcome.drift:.2g} of their size" if 0 < outcome.drift < math.inf else ""
    problem = f"rank {rank} ends with other parameters than rank {first}{size}"
    if experiment.task.schedule.is_stopped(outcome.evals):  # `Node.is_last` cannot tell a program to finish its round
        add_warning(
            outcome,
            "different-replicas",
            f"{problem}; the run has scored the model of rank {first}, and ended within a round",
        )
        return None
    return StrategyError(
        f"{problem}, but the strategy declares equal replicas; {_mismatch_advice(experiment, outcome, rank)}"
    )


def _replica_digests(experiment: Experiment, outcome: Outcome) -> dict[int, str]:
    """Return the digests of the replicas, by rank; a fault may have kept some ranks from the last step."""
    replicas = set(experiment.strategy.replicas(experiment.world_size))
    if outcome.membership is not None:
        replicas.intersection_update(outcome.membership.members)
    reports = [report for report in outcome.reports if report.rank in replicas]
    if experiment.faults and outcome.membership is None:
        steps = {report.rank: report.rows[-1]["step"] for report in reports if report.rows}
        last = max(steps.values(), default=0)
        reports = [report for report in reports if steps.get(report.rank) == last]
    return {report.rank: report.digest for report in reports}


def _is_rounding(experiment: Experiment, mode: Mode, outcome: Outcome) -> bool:
    """Return whether rounding on different machines, devices or batches explains the replicas' difference."""
    if not outcome.is_exact:
        return True
    if mode != "sim" or experiment.scenario.execution == "exact":
        return False
    has_accelerator = any(not device.startswith("cpu") for device in outcome.devices)
    # Only some ranks had ended the checkpoint's step, perhaps on another machine or with another release of jax.
    is_resumed = experiment.resumed is not None
    may_round = outcome.engine == "vectorized" or has_accelerator or is_resumed
    return may_round and not outcome.drift > MAX_DRIFT  # NaN: the run has diverged, and says so


def _mismatch_advice(experiment: Experiment, outcome: Outcome, rank: int) -> str:
    """Return advice for a strategy whose replica on `rank` differs."""
    if experiment.scenario.strategy.part.is_built_in:
        return "the machines' arithmetic differs"
    if 0 < outcome.drift <= MAX_DRIFT:
        return f"let all ranks add in the same order, or write {UNREPLICATED_HINT}"
    if rank >= experiment.world_size:
        return f"to score the server's model, {SERVER_ONLY_HINT}"
    return f"if each worker has a model of its own, write {UNREPLICATED_HINT}"


def _log_unscored_server(experiment: Experiment) -> None:
    """Say that the model of a user's server is not the result, if the workers have models of their own."""
    if experiment.task.measures.scores_mean and experiment.strategy.num_servers:
        logger.info(f"evaluations score the mean of the workers' models; to score the server's, {SERVER_ONLY_HINT}")


def _skipped_workers_error(experiment: Experiment, outcome: Outcome) -> StrategyError | None:
    """Return an error if a run's times would come from workers that the servers did not wait for."""
    if experiment.leading_server(outcome.reports) is not None or not _have_servers_run_ahead(experiment, outcome):
        return None
    single = "" if experiment.strategy.num_servers == 1 else " keep the whole model on the first server,"
    server_end = max(row["time"] for row in outcome.rows if row["rank"] >= experiment.world_size)
    return StrategyError(
        "a server ended steps without some workers, but the strategy declares that the workers hold the result: the "
        f"last server finished at {server_end:.3g} s, and the last worker at {outcome.time:.3g} s; "
        f"to score and time the server's model,{single} {SERVER_ONLY_HINT}"
    )


def _have_servers_run_ahead(experiment: Experiment, outcome: Outcome) -> bool:
    """Return whether lock-step servers skipped workers, and a worker ended a step well after all servers."""
    if not any(report.has_skipped_workers for report in outcome.reports):
        return False
    rows = outcome.rows
    num_steps = experiment.num_steps(rows)
    server_ends = array("d", [-1.0]) * (num_steps + 1)
    for row in rows:
        if row["rank"] >= experiment.world_size:
            server_ends[row["step"]] = max(server_ends[row["step"]], row["time"])
    max_lag = MAX_LAG * outcome.time / num_steps
    return any(0 <= server_ends[row["step"]] < row["time"] - max_lag for row in rows)


def _early_end_error(experiment: Experiment, outcome: Outcome) -> StrategyError | None:
    """Return an error if the programs ended although no stop rule says so."""
    schedule = experiment.task.schedule
    steps = experiment.num_steps(chain_rows(report.rows for report in outcome.reports))
    if steps and (schedule.max_time is not None or schedule.is_stopped(outcome.evals)):
        return None
    if steps >= schedule.last_step:
        return None
    return StrategyError(
        f"the strategy's programs ended after step {steps} of {schedule.last_step:g}; a program ends every step with "
        "node.checkpoint and continues until that returns False"
    )
