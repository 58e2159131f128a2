"""The learning rates of `optimizer.groups`, which stay the same while a sweep or a plan varies the optimizer's."""

from __future__ import annotations

from collections.abc import Iterable

from psgdsim.base.errors import format_list
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.runs.sweeps.plan import SweepJob


class FixedGroupRates:
    """Remembers the learning rates that were tried beside each list of groups; a plan tries them one at a time."""

    def __init__(self) -> None:
        self._tried: dict[str, set[object]] = {}

    def note(self, jobs: Iterable[SweepJob]) -> None:
        """Say once that a learning rate is varied beside groups that keep their own."""
        for optimizer in (job.resolved.optimizer.parameters for job in jobs):
            groups = [group for group in optimizer.get("groups", ()) if group.learning_rate]
            if groups and self._is_second_rate(repr(groups), optimizer.get("learning_rate")):
                patterns = [pattern for group in groups for pattern in group.params]
                text = (
                    f"optimizer.learning_rate is varied, but optimizer.groups keeps the learning rate of "
                    f"{format_list(patterns, 3)} fixed; to tune that too, sweep optimizer.groups"
                )
                logger.info(Diagnostic("comparison-method", text, "optimizer.groups"))

    def _is_second_rate(self, groups: str, rate: object) -> bool:
        rates = self._tried.setdefault(groups, set())
        is_second = len(rates) == 1 and rate not in rates
        rates.add(rate)
        return is_second
