"""The warning for a run whose metrics date from long before the end, as in gossip with a straggler."""

from __future__ import annotations

from typing import Final

from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment

EARLY_FRACTION: Final = 0.8
"""A last evaluation before this fraction of a run's time counts as early."""


def early_model_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Return a warning if the evaluated worker finished long before the slowest worker."""
    has_servers = experiment.num_ranks > experiment.scenario.world_size
    if experiment.strategy.is_lock_step or has_servers or not outcome.evals:
        return None
    last = outcome.evals[-1]
    if last["step"] != experiment.task.schedule.last_step or last["time"] >= EARLY_FRACTION * outcome.time:
        return None
    return (
        f"the metrics are those of a worker that finished after {last['time']:.3g} s, and the slowest one took "
        f"{outcome.time:.3g} s; end the run by max_time to keep all workers training"
    )
