"""Warnings about the rounds of federated strategies."""

from __future__ import annotations

from psgdsim.base.errors import format_count
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.scenario.experiment import Experiment, limit_key


def epochs_as_rounds_warning(experiment: Experiment) -> str | None:
    """Warn that `epochs` counts a round as one batch per client, although a client trains on many."""
    scenario, schedule = experiment.scenario, experiment.task.schedule
    if not experiment.strategy.steps.has_epochs or limit_key(scenario, schedule) != "epochs":
        return None
    if experiment.strategy.updates.privacy is not None:  # its epochs count rounds
        return None
    return Diagnostic(
        "replaced-setting",
        f"epochs: {scenario.epochs} gives {format_count(int(schedule.last_step), 'round')}, as if a round were one "
        f"batch per client, however long {scenario.strategy.kind}'s clients train; give the rounds as max_steps",
        "epochs",
    )
