"""Warnings about the rounds of federated strategies."""

from __future__ import annotations

from psgdsim.base.errors import format_count
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment, limit_key


def epochs_as_rounds_warning(experiment: Experiment) -> str | None:
    """Warn that `epochs` counts a round as one batch per client, although a client trains on many."""
    scenario, schedule = experiment.scenario, experiment.task.schedule
    if not experiment.strategy.steps.has_epochs or limit_key(scenario, schedule) != "epochs":
        return None
    return Diagnostic(
        "replaced-setting",
        f"epochs: {scenario.epochs} gives {format_count(int(schedule.last_step), 'round')}, as if a round were one "
        f"batch per client, however long {scenario.strategy.kind}'s clients train; give the rounds as max_steps",
        "epochs",
    )


def repeated_rounds_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn that a private round may have been released twice, with the same noise but other clients."""
    if experiment.task.measures.accountant is None or not experiment.strategy.steps.depends_on_time:
        return None  # otherwise a repeated round has the same result, and reveals nothing new
    server_rows = (report.rows for report in outcome.reports if report.rank == experiment.world_size)
    has_restarted = any(rows[-1].get("incarnation", 1) > 1 for rows in server_rows if rows)
    is_resumed_real = outcome.engine is None and (experiment.resumed is not None or has_restarted)
    if not (is_resumed_real or outcome.restarts):
        return None
    return (
        "strategy.privacy: if the run has repeated rounds after its checkpoint, they had the same noise but perhaps "
        "other clients; epsilon then holds only if those rounds' earlier models stay secret"
    )
