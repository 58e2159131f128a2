"""The faults with `at_step` that never happened, because the affected rank did not begin that step."""

from __future__ import annotations

from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment

MAX_LISTED: Final = 3


def skipped_fault_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn about faults at a step that the affected rank missed, or that the run did not reach."""
    if outcome.triggered_faults is None:
        return None
    # A resumed real run knows nothing of the steps up to its checkpoint; a simulation replays them.
    known_after = 0 if outcome.engine or experiment.resumed is None else experiment.resumed.step
    skipped = sorted(
        (fault.when.at_step, i)
        for i, fault in enumerate(experiment.faults)
        if fault.effects and (fault.when.at_step or 0) > known_after and i not in outcome.triggered_faults
    )
    if not skipped:
        return None
    names = format_list([f"faults.{i} ({experiment.faults[i]})" for _, i in skipped], MAX_LISTED, "; ")
    return f"{names} never happened: at that step the rank or its group was out, or the run had ended"
