"""Tune the variants of a plan by successive halving, and their outer settings one after the other.

Li et al., "Hyperband", JMLR 2018, arXiv 1603.06560, section 2. The settings of one variant are compared by the steps to
the target, because they do not change the time of a step.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from statistics import median
from typing import Final

from psgdsim.planning.methods import KNOBS, Knob, Variant, neighbour
from psgdsim.planning.trials import Arm, Trial, Trials
from psgdsim.scenario.fields import Interval

MAX_EXTENSIONS: Final = 3
"""How often a grid is extended at an edge that wins."""

MIN_ROUNDS: Final = 3
"""The fewest rounds of a probe of outer settings: momentum has no effect on the first. Others have as many steps."""


class Tuning:
    """Probes the settings of variants.

    Args:
        trials: runs and remembers the trials.
        horizon: the most steps of a probe.
        is_late: whether the time budget is used up; no further setting is tried then.
    """

    def __init__(self, trials: Trials, horizon: int, is_late: Callable[[], bool]) -> None:
        self.trials, self.horizon, self._is_late = trials, horizon, is_late

    def as_written(self, variant: Variant) -> Arm:
        """Return a variant with the values of its scenario."""
        own = self.trials.scenario(variant, 0)
        return Arm(variant, own.optimizer.build().learning_rate, variant.knobs({"strategy": own.strategy.document()}))

    def own_arm(self, variant: Variant) -> Arm:
        """Return a variant with the values that it has before tuning."""
        arm = self.as_written(variant)
        return arm._replace(rate=variant.rates[0]) if variant.rates else arm

    def rounded(self, variant: Variant, steps: float) -> int:
        """Round a number of steps up, so that no round is cut short and no evaluation is added."""
        own = self.trials.scenario(variant, 0)
        every = own.evaluate.every
        unit = math.lcm(own.strategy.parameters.get("period") or 1, every.count if isinstance(every, Interval) else 1)
        return unit * math.ceil(max(1, steps) / unit)

    def best(self, group: Iterable[Trial], num: int = 1) -> list[Trial]:
        """Return the `num` best trials; ties prefer measured trials, then the smaller learning rate."""
        return sorted(
            group, key=lambda trial: (self.trials[trial].rank, not self.trials[trial].length, trial.arm.rate)
        )[:num]

    def of(self, variant: Variant, place: int) -> list[Trial]:
        """Return the trials of a variant at one value of the axis, with the first seed."""
        return [
            each for each in self.trials.progress if (each.arm.variant, each.place, each.seed) == (variant, place, 0)
        ]

    def tune(self, pairs: Sequence[tuple[Variant, int]], first_steps: int) -> list[Trial]:
        """Return the best trial of each variant at its value of the axis."""
        groups = self.rates(pairs, first_steps)
        groups = [self.best(group, 1 if self._is_late() else 2) for group in groups]
        open_groups = (group for group in groups if not self.trials[group[0]].is_reached)
        self._probe([trial for group in open_groups for trial in group], 2 * first_steps)
        groups = [self.best(group) for group in groups]
        for knob in KNOBS:
            tuned = [group for group in groups if knob in dict(group[0].arm.knobs)]
            self._climb(tuned, partial(self._along_knob, knob), 2 * first_steps, MIN_ROUNDS)
            if knob.is_local:
                self._climb(tuned, self._along_rate, 2 * first_steps, MIN_ROUNDS)
        return [self.best(group)[0] for group in groups]

    def longer(self, variant: Variant, length: int) -> int:
        """Return a run's next length. Runs with a decay grow more slowly, since they arrive at the decay's end."""
        return self.rounded(variant, length * (1.5 if self.trials.has_decay(variant) else 2))

    def rates(self, pairs: Sequence[tuple[Variant, int]], steps: int) -> list[list[Trial]]:
        """Probe a grid of learning rates for each variant, and return its trials."""
        groups = []
        for variant, place in pairs:
            arm = self.own_arm(variant)
            rates = (
                variant.rates if len(variant.rates) > 1 else (neighbour(arm.rate, -1), arm.rate, neighbour(arm.rate, 1))
            )
            groups.append([Trial(arm._replace(rate=rate), place) for rate in rates])
        self._probe([trial for group in groups for trial in group], steps)
        self._climb(groups, self._along_rate, steps)
        return groups

    def beside(self, trial: Trial) -> list[Trial]:
        """Return the trials that are one grid step away from `trial` in a single setting."""
        along_knobs = (each for knob, _ in trial.arm.knobs for each in self._along_knob(knob, trial))
        return [*self._along_rate(trial), *along_knobs]

    def second_choice(self, missed: Trial) -> list[Trial]:
        """Return a trial at the dropped learning rate closest to the rates that have reached the target.

        While the loss is on a plateau, the first steps say little about a rate.
        """
        trials, arm = self.trials, missed.arm
        good = [math.log(trial.arm.rate) for trial, progress in trials.progress.items() if progress.is_reached]
        dropped = [
            each for each in self.of(arm.variant, missed.place) if each.arm.rate != arm.rate and trials[each].steps
        ]
        if good:
            dropped = sorted(dropped, key=lambda trial: abs(math.log(trial.arm.rate) - median(good)))[:1]
        return [missed._replace(arm=arm._replace(rate=each.arm.rate)) for each in self.best(dropped)]

    def _climb(
        self, groups: Sequence[list[Trial]], beside: Callable[[Trial], list[Trial]], steps: int, rounds: int = 0
    ) -> None:
        """Extend each group by the untried neighbours of its best trial, up to `MAX_EXTENSIONS` times."""
        for _ in range(MAX_EXTENSIONS):
            new = [[each for each in beside(self.best(group)[0]) if each not in group] for group in groups]
            if not any(new) or self._is_late():
                return
            leaders = [self.best(group)[0] for group in groups]
            self._probe([*leaders, *(trial for added in new for trial in added)], steps, rounds)
            for group, added in zip(groups, new, strict=True):
                group.extend(added)

    def _along_rate(self, trial: Trial) -> list[Trial]:
        arm = trial.arm
        known = {each.arm.rate for each in self.of(arm.variant, trial.place)}
        lower = max((rate for rate in known if rate < arm.rate), default=neighbour(arm.rate, -1))
        higher = min((rate for rate in known if rate > arm.rate), default=neighbour(arm.rate, 1))
        return [trial._replace(arm=arm._replace(rate=rate)) for rate in (lower, higher)]

    def _along_knob(self, knob: Knob, trial: Trial) -> list[Trial]:
        values = dict(trial.arm.knobs)
        changed = (tuple((values | {knob: value}).items()) for value in knob.beside(values[knob]))
        return [trial._replace(arm=trial.arm._replace(knobs=knobs)) for knobs in changed]

    def _probe(self, trials: Iterable[Trial], steps: int, rounds: int = 0) -> None:
        lengths = {}
        for trial in trials:
            variant = trial.arm.variant
            period = self.trials.scenario(variant, 0).strategy.parameters.get("period") or 1
            # The first steps of a decay, and shorter decays too, favour rates that are too low.
            least = self.horizon if self.trials.has_decay(variant) else max(steps, MIN_ROUNDS, rounds * period)
            lengths[trial] = min(self.horizon, self.rounded(variant, least))
        self.trials.probe(lengths)
