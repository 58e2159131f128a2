"""Warnings about the user's models, data, codecs and strategies."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from psgdsim.base.output.diagnostics import no_effect
from psgdsim.scenario.experiment import Experiment


def _shuffled_periods(experiment: Experiment) -> str | None:
    source = experiment.task.dataset.source
    if experiment.scenario.data.partition.kind != "contiguous" or source is None or not source.is_shuffled:
        return None
    return no_effect("data.partition", "as contiguous, because the table's rows are shuffled; set data.in_order: true")


CHECKS_BEFORE: Final[dict[Callable[[Experiment], str | None], str]] = {
    _shuffled_periods: "no-effect",
}
