"""The warning that evaluations lack sites, which were away."""

from __future__ import annotations

from psgdsim.base.errors import format_list
from psgdsim.core.metrics.base import MISSING_SITES_KEY
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment


def missing_sites_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Return a warning if some evaluations have no totals."""
    if not experiment.task.dataset.sites:
        return None
    steps = list(dict.fromkeys(row["step"] for row in outcome.evals if row.get(MISSING_SITES_KEY)))
    if not steps:
        return None
    return f"data.sites: sites were away at the evaluations of step {format_list(steps, 5)}, which so have no totals"
