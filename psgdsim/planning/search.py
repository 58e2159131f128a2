"""Tune each method by successive halving, then look again at the finalists.

Li et al., "Hyperband", JMLR 2018, arXiv 1603.06560, section 2. Learning rates are compared by the steps to the target,
because they do not change the time of a step. Methods are compared by the time or the bytes of those steps.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from statistics import fmean, median
from typing import Final, Literal

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.log import logger
from psgdsim.core.metrics.base import Criterion
from psgdsim.planning.clock import Clocks, Cost
from psgdsim.planning.methods import Variant, merged, neighbour
from psgdsim.planning.trials import Arm, Progress, Trial, Trials
from psgdsim.runs.retiming import is_time_free
from psgdsim.runs.sweeps.plan import as_assignments
from psgdsim.scenario import Scenario
from psgdsim.scenario.schema import TIME_KEYS

Objective = Literal["time", "bytes"]

MAX_EXTENSIONS: Final = 3
"""How often a grid of learning rates is extended at an edge that wins."""

CLOSE: Final = 1.25
"""An arm that costs at most this multiple of the best is a finalist, and gets more seeds."""

MAX_LEADERS: Final = 3
"""The most finalists at one value of the axis."""


class Search:
    """The state of a search.

    Args:
        trials: runs and remembers the trials.
        criterion: the metric of the target.
        horizon: the most steps of a trial.
        objective: what to minimise.
        is_late: whether the time budget is used up; the search then only finishes each variant's best arm.

    Attributes:
        left_out: the reason why a variant does not fit the scenario.
        was_late: whether the budget has cut the search short.
    """

    def __init__(
        self, trials: Trials, criterion: Criterion, horizon: int, objective: Objective, is_late: Callable[[], bool]
    ) -> None:
        self.trials, self.criterion, self.horizon, self.objective = trials, criterion, horizon, objective
        self.left_out: dict[Variant, str] = {}
        self.indices = range(len(trials.axis.values))
        self.was_late, self._is_over_budget = False, is_late
        self._is_timing = trials.axis.key.partition(".")[0] in TIME_KEYS
        self._scenarios: dict[Variant, Scenario] = {}
        self._clocks: dict[tuple[Variant, int], Clocks] = {}

    def _is_late(self) -> bool:
        self.was_late = self._is_over_budget()
        return self.was_late

    # --- trials and their costs -------------------------------------------------------------------------------

    @property
    def variants(self) -> list[Variant]:
        """The variants that have been tuned."""
        return list(self._scenarios)

    def scenario(self, variant: Variant, index: int) -> Scenario:
        """Return a variant's scenario at one value of the axis."""
        setting = merged(self.trials.common, variant.setting, self.trials.axis.setting(index))
        return scenario.read(self.trials.source, as_assignments(setting))

    def trial(self, arm: Arm, index: int, seed: int = 0) -> Trial:
        """Return the trial that has an arm's values at one value of the axis."""
        is_shared = self._is_timing and is_time_free(self._scenarios[arm.variant])
        return Trial(arm, len(self.indices) // 2 if is_shared else index, seed)

    def costs(self, arm: Arm, index: int) -> list[Cost]:
        """Return the cost of each seed that an arm has been run with."""
        found: list[Cost] = []
        while (trial := self.trial(arm, index, len(found))) in self.trials.progress:
            progress = self.trials[trial]
            if not progress.is_reached:
                found.append(Cost())
            elif trial.place == index and arm.variant not in self.trials.untimed:
                found.append(progress.cost)
            else:
                found.append(self._timed(arm.variant, trial.place, index, progress))
        return found

    def _timed(self, variant: Variant, trained_at: int, index: int, progress: Progress) -> Cost:
        assert progress.run is not None
        indices = list(self.indices) if self._is_timing else [index]
        if (variant, trained_at) not in self._clocks:
            self._clocks[variant, trained_at] = Clocks([self.scenario(variant, each) for each in indices])
        return self._clocks[variant, trained_at].cost(indices.index(index), progress.steps, progress.run)

    def score(self, arm: Arm, index: int) -> float:
        """Return the mean of the objective over an arm's seeds; infinite unless all reach the target."""
        return fmean([getattr(cost, self.objective) for cost in self.costs(arm, index)] or [math.inf])

    def ranking(self, index: int) -> list[Arm]:
        """Return the arms that reach the target at one value of the axis, the best first."""
        arms = dict.fromkeys(trial.arm for trial, progress in self.trials.progress.items() if progress.is_reached)
        scores = {arm: self.score(arm, index) for arm in arms if arm.variant in self._scenarios}
        return sorted((arm for arm in scores if scores[arm] < math.inf), key=scores.__getitem__)

    def _advance(self, trials: Iterable[Trial], steps: int, *, is_final: bool = False) -> None:
        """Run trials for some steps, rounded up so that no round is cut short and no evaluation is added."""
        lengths = {}
        for trial in trials:
            own = self._scenarios[trial.arm.variant]
            every = own.evaluate.every
            unit = math.lcm(own.strategy.parameters.get("period") or 1, every.count if every else 1)
            lengths[trial] = min(self.horizon, unit * math.ceil(max(1, steps) / unit))
        self.trials.advance(lengths, self.criterion, is_final=is_final)

    # --- tuning -----------------------------------------------------------------------------------------------

    def admit(self, variants: Iterable[Variant]) -> list[Variant]:
        """Return the variants that fit the scenario at all values of the axis, and record why others do not."""
        found = []
        for variant in variants:
            try:
                own, *_ = [self.scenario(variant, index) for index in self.indices]
            except PsgdsimError as error:
                self.left_out[variant] = str(error).partition("\n")[0]
                continue
            self._scenarios[variant] = own
            self.trials.untimed |= {variant} if own.timed_as is not None and is_time_free(own) else set()
            found.append(variant)
        return found

    def tune(self, variants: Sequence[Variant], first_steps: int) -> None:
        """Find each variant's best learning rate, and run it to the target at all values of the axis."""
        if not variants:
            return
        indices = [len(self.indices) // 2] if self._is_timing else self.indices
        groups = [[Trial(Arm(each, rate), i) for rate in self._rates(each)] for each in variants for i in indices]
        logger.info(f"tuning {', '.join(dict.fromkeys(each.method for each in variants))}")
        for _ in range(1 + MAX_EXTENSIONS):
            self._advance([trial for group in groups for trial in group], first_steps)
            if self._is_late() or not any([self._extend(group) for group in groups]):  # noqa: C419 - extend them all
                break
        tried = groups
        for num_kept, steps in ((1 if self._is_late() else 2, 2 * first_steps), (1, self.horizon)):
            groups = [self._best(group, num_kept) for group in groups]
            open_groups = (group for group in groups if not self.trials[group[0]].is_reached)
            self._advance([trial for group in open_groups for trial in group], steps)
        missed = [group for group in tried if not any(self.trials[trial].is_reached for trial in group)]
        if missed and not self._is_late():
            self._advance([trial for group in missed for trial in self._second_choice(group)], self.horizon)
        winners = [self._best(group, 1)[0] for group in tried]
        reached = [trial.arm for trial in winners if self.trials[trial].is_reached and self._is_timing]
        self._finish([self.trial(arm, index) for arm in reached for index in self.indices])

    def _rates(self, variant: Variant) -> Sequence[float]:
        if len(variant.rates) > 1:
            return variant.rates
        rate = variant.rates[0] if variant.rates else self._scenarios[variant].optimizer.build().learning_rate
        return [neighbour(rate, -1), rate, neighbour(rate, 1)]

    def _best(self, group: Iterable[Trial], num: int) -> list[Trial]:
        return sorted(group, key=lambda trial: (self.trials[trial].rank, trial.arm.rate))[:num]

    def _second_choice(self, group: Sequence[Trial]) -> list[Trial]:
        """Return the dropped rate that is closest to those that have reached the target with other variants.

        While the loss is on a plateau, the first steps say little about a rate.
        """
        good = [math.log(trial.arm.rate) for trial, progress in self.trials.progress.items() if progress.is_reached]
        dropped = [trial for trial in group if 0 < self.trials[trial].steps < self.horizon]
        if not good:
            return self._best(dropped, 1)
        return sorted(dropped, key=lambda trial: abs(math.log(trial.arm.rate) - median(good)))[:1]

    def _extend(self, group: list[Trial]) -> bool:
        """Add a rate beyond the edge of a grid, if the edge is best; return whether it was."""
        [best] = self._best((trial for trial in group if trial in self.trials.progress), 1)
        rates = [trial.arm.rate for trial in group]
        direction = -1 if best.arm.rate == min(rates) else 1 if best.arm.rate == max(rates) else 0
        if direction:
            group.append(best._replace(arm=best.arm._replace(rate=neighbour(best.arm.rate, direction))))
        return bool(direction)

    def _finish(self, trials: Iterable[Trial]) -> None:
        self._advance(trials, self.horizon, is_final=True)

    # --- the finalists ------------------------------------------------------------------------------------------

    def finalists(self, index: int) -> list[Arm]:
        """Return the best arms at one value of the axis."""
        ranking = self.ranking(index)[:MAX_LEADERS]
        return [arm for arm in ranking if self.score(arm, index) <= CLOSE * self.score(ranking[0], index)]

    def widen(self, variants: Sequence[Variant], first_steps: int) -> None:
        """Tune the variants in reserve whose neighbour is a finalist."""
        best = {arm.variant for index in self.indices for arm in self.finalists(index)}
        wanted = [
            variant
            for i, variant in enumerate(variants)
            if variant.is_reserve
            and any(each in best and each.method == variant.method for each in variants[max(0, i - 1) : i + 2])
        ]
        if wanted and not self._is_late():
            self.tune(self.admit(wanted), first_steps)

    def look_again(self) -> None:
        """Continue the rates beside the finalists' that were dropped early, for as long as they could still win."""
        for index in () if self._is_late() else self.indices:
            for arm in self.finalists(index):
                own = self.trial(arm, index)
                rates = sorted({trial.arm.rate for trial in self.trials.progress if trial.arm.variant == arm.variant})
                beside = rates[max(0, rates.index(arm.rate) - 1) : rates.index(arm.rate) + 2]
                self._advance([own._replace(arm=arm._replace(rate=each)) for each in beside], self.trials[own].steps)

    def confirm(self, baseline: Variant, num_seeds: int) -> None:
        """Run the finalists and the baseline with more seeds, until all finalists have them."""
        while True:
            pairs = [
                (arm, index) for index in self.indices for arm in (*self.finalists(index), self.best(baseline, index))
            ]
            trials = (self.trial(arm, index, seed) for arm, index in pairs if arm for seed in range(num_seeds))
            missing = [trial for trial in dict.fromkeys(trials) if trial not in self.trials.progress]
            if not missing or self._is_late():
                return
            logger.info(f"confirming {'; '.join(dict.fromkeys(trial.arm.name for trial in missing))}")
            self._finish(missing)

    def best(self, variant: Variant, index: int) -> Arm | None:
        """Return a variant's best arm at one value of the axis, if any reaches the target."""
        return next((arm for arm in self.ranking(index) if arm.variant == variant), None)
