"""The faults with `at_step` that never happened, because the affected rank did not begin that step."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.core.trace import Outcome
from psgdsim.core.views.groups import RankGroups
from psgdsim.core.views.history import ViewChange
from psgdsim.scenario.disturbances.faults import DisconnectEffect, Fault, KillEffect
from psgdsim.scenario.experiment import Experiment

MAX_LISTED: Final = 3

_StepFaults = list[tuple[int, int, Fault]]
"""Tuples of step, index in the scenario and fault, in step order."""


def skipped_fault_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn about faults at a step that the affected rank missed, or that the run did not reach."""
    numbered = enumerate(experiment.faults)
    due = sorted((fault.when.at_step, i, fault) for i, fault in numbered if fault.when.at_step and fault.effects)
    skipped = _find_skipped(experiment, outcome, due) if due else []
    if not skipped:
        return None
    names = format_list([f"faults.{i} ({fault})" for _, i, fault in skipped], MAX_LISTED, "; ")
    return f"{names} never happened: at that step the rank or its group was out, or the run had ended"


def _find_skipped(experiment: Experiment, outcome: Outcome, due: _StepFaults) -> _StepFaults:
    elasticity = experiment.strategy.recovery.elasticity
    if elasticity is not None and outcome.membership is not None:
        changes = outcome.membership.changes
        return _skipped_by_views(due, changes, elasticity.groups, experiment.num_steps(outcome.rows))
    # A real run may lack the last rows of a lost rank, and a restart drops rows.
    return _skipped_by_rows(due, outcome) if outcome.engine and not outcome.restarts else []


def _skipped_by_rows(due: _StepFaults, outcome: Outcome) -> _StepFaults:
    """Return the faults whose ranks never ended the step before; every level of `trace` keeps a rank's last row."""
    last = {report.rank: max((row["step"] for row in report.rows), default=0) for report in outcome.reports}
    return [
        (step, i, fault)
        for step, i, fault in due
        if not _is_triggered(fault, {rank for rank in last if last[rank] >= step - 1})
    ]


def _skipped_by_views(
    due: _StepFaults, changes: Sequence[ViewChange], groups: RankGroups, num_steps: int
) -> _StepFaults:
    """Return the faults whose ranks did not begin the fault's step in any view."""
    left = [entry for entry in due if entry[0] > changes[0].step]  # a resumed real run knows no earlier views
    for change, last in zip(changes, _last_steps(changes, num_steps), strict=True):
        within = [entry for entry in left if change.step < entry[0] <= last]
        triggered = set(_triggered_indices(within, set(change.members), groups))
        left = [entry for entry in left if entry[1] not in triggered]
    return left


def _last_steps(changes: Sequence[ViewChange], num_steps: int) -> list[float]:
    """Return the last step that each view may have begun; unknown if a restart follows the view."""
    return [*(change.step + 1 if change.members else math.inf for change in changes[1:]), num_steps]


def _triggered_indices(within: _StepFaults, members: set[int], groups: RankGroups) -> Iterator[int]:
    """Yield the indices of the faults that a view triggers. With local steps, a view lasts until the next vote."""
    for _, together in itertools.groupby(within, key=lambda entry: entry[0]):
        faults = {i: fault for _, i, fault in together if _is_triggered(fault, members)}
        yield from faults
        members -= groups.expand_to_groups(
            rank for fault in faults.values() if fault.effect(KillEffect) for rank in fault.ranks or ()
        )


def _is_triggered(fault: Fault, ranks: set[int]) -> bool:
    """Return whether a fault happens if `ranks` begin the fault's step; any rank triggers a cut."""
    if fault.ranks is None or fault.effect(DisconnectEffect):
        return bool(ranks)
    return not ranks.isdisjoint(fault.ranks)
