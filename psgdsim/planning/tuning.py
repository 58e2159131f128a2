"""Tune the variants of a plan by successive halving, and the outer settings one after the other.

Li et al., "Hyperband", JMLR 2018, arXiv 1603.06560, section 2. The settings of one variant are compared by the steps to
the target, because the settings do not change the time of a step.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from statistics import median
from typing import Final

from psgdsim.planning.methods import KNOBS, MethodVariant, TunedParameter, neighbour_rate
from psgdsim.planning.trials import SearchArm, Trial, TrialRunner
from psgdsim.scenario.building.schedule_lengths import warmup_steps
from psgdsim.scenario.fields import Interval

MAX_EXTENSIONS: Final = 3
"""How often a grid is extended at an edge that wins."""

MIN_ROUNDS: Final = 3
"""The fewest rounds of a probe of outer settings: momentum has no effect on the first. Others have as many steps."""


class VariantTuner:
    """Probes the settings of variants.

    Args:
        trials: runs and remembers the trials.
        horizon: the most steps of a probe.
        is_late: whether the time budget is used up; no further setting is tried then.
    """

    def __init__(self, trials: TrialRunner, horizon: int, is_late: Callable[[], bool]) -> None:
        self.trials, self.horizon, self._is_late = trials, horizon, is_late

    def scenario_arm(self, variant: MethodVariant) -> SearchArm:
        """Return the arm with the values from the variant's scenario."""
        resolved = self.trials.scenario(variant, 0)
        return SearchArm(
            variant, resolved.optimizer.build().learning_rate, variant.knobs({"strategy": resolved.strategy.document()})
        )

    def initial_arm(self, variant: MethodVariant) -> SearchArm:
        """Return a variant's arm before tuning."""
        arm = self.scenario_arm(variant)
        return arm._replace(rate=variant.rates[0]) if variant.rates else arm

    def round_steps(self, variant: MethodVariant, steps: float) -> int:
        """Round a number of steps up, so that no round is cut short and no evaluation is added."""
        resolved = self.trials.scenario(variant, 0)
        every = resolved.evaluate.every
        unit = math.lcm(
            resolved.strategy.parameters.get("period") or 1, every.count if isinstance(every, Interval) else 1
        )
        fewest = warmup_steps(resolved) if resolved.strategy.build().steps.has_epochs else 0  # fewer are refused
        return unit * math.ceil(max(1, fewest, steps) / unit)

    def best(self, group: Iterable[Trial], num: int = 1) -> list[Trial]:
        """Return the `num` best trials; ties prefer measured trials, then the smaller learning rate."""
        return sorted(
            group, key=lambda trial: (self.trials[trial].rank, not self.trials[trial].length, trial.arm.rate)
        )[:num]

    def variant_trials(self, variant: MethodVariant, place: int) -> list[Trial]:
        """Return the trials of a variant at one value of the axis, with the first seed."""
        return [
            trial
            for trial in self.trials.progress
            if (trial.arm.variant, trial.place, trial.seed) == (variant, place, 0)
        ]

    def tune(self, pairs: Sequence[tuple[MethodVariant, int]], first_steps: int) -> list[Trial]:
        """Return the best trial for each pair of variant and axis index."""
        groups = self.probe_rates(pairs, first_steps)
        groups = [self.best(group, 1 if self._is_late() else 2) for group in groups]
        open_groups = (group for group in groups if not self.trials[group[0]].is_reached)
        self._probe_trials([trial for group in open_groups for trial in group], 2 * first_steps)
        groups = [self.best(group) for group in groups]
        for knob in KNOBS:
            tuned = [group for group in groups if knob in dict(group[0].arm.knobs)]
            self._hill_climb(tuned, partial(self._knob_neighbours, knob), 2 * first_steps, MIN_ROUNDS)
            if knob.is_local:
                self._hill_climb(tuned, self._rate_neighbours, 2 * first_steps, MIN_ROUNDS)
        return [self.best(group)[0] for group in groups]

    def next_length(self, variant: MethodVariant, length: int) -> int:
        """Return a run's next length. Runs with a decay grow more slowly, since they arrive at the decay's end."""
        return self.round_steps(variant, length * (1.5 if self.trials.has_decay(variant) else 2))

    def probe_rates(self, pairs: Sequence[tuple[MethodVariant, int]], steps: int) -> list[list[Trial]]:
        """Probe a grid of learning rates for each variant, and return the trials of each variant."""
        groups = []
        for variant, place in pairs:
            arm = self.initial_arm(variant)
            rates = (
                variant.rates
                if len(variant.rates) > 1
                else (neighbour_rate(arm.rate, -1), arm.rate, neighbour_rate(arm.rate, 1))
            )
            rates = rates if self._takes_rate(variant) else (arm.rate,)
            groups.append([Trial(arm._replace(rate=rate), place) for rate in rates])
        self._probe_trials([trial for group in groups for trial in group], steps)
        self._hill_climb(groups, self._rate_neighbours, steps)
        return groups

    def neighbours(self, trial: Trial) -> list[Trial]:
        """Return the trials that are one grid step away from `trial` in a single setting."""
        along_knobs = (other for knob, _ in trial.arm.knobs for other in self._knob_neighbours(knob, trial))
        return [*self._rate_neighbours(trial), *along_knobs]

    def second_choice(self, missed: Trial) -> list[Trial]:
        """Return a trial at the dropped learning rate closest to the rates that have reached the target.

        While the loss is on a plateau, the first steps say little about a rate.
        """
        trials, arm = self.trials, missed.arm
        good = [math.log(trial.arm.rate) for trial, progress in trials.progress.items() if progress.is_reached]
        dropped = [
            other
            for other in self.variant_trials(arm.variant, missed.place)
            if other.arm.rate != arm.rate and trials[other].steps
        ]
        if good:
            dropped = sorted(dropped, key=lambda trial: abs(math.log(trial.arm.rate) - median(good)))[:1]
        return [missed._replace(arm=arm._replace(rate=other.arm.rate)) for other in self.best(dropped)]

    def _hill_climb(
        self, groups: Sequence[list[Trial]], beside: Callable[[Trial], list[Trial]], steps: int, rounds: int = 0
    ) -> None:
        """Extend each group by the untried neighbours of the group's best trial, up to `MAX_EXTENSIONS` times."""
        for _ in range(MAX_EXTENSIONS):
            new = [[other for other in beside(self.best(group)[0]) if other not in group] for group in groups]
            if not any(new) or self._is_late():
                return
            leaders = [self.best(group)[0] for group in groups]
            self._probe_trials([*leaders, *(trial for added in new for trial in added)], steps, rounds)
            for group, added in zip(groups, new, strict=True):
                group.extend(added)

    def _takes_rate(self, variant: MethodVariant) -> bool:
        """Whether the learning rate is the scenario's; a run refuses one beside an optimizer that has its own."""
        used = self.trials.scenario(variant, 0).model.build().facts.of_optimizer
        return used is None or "learning_rate" in used

    def _rate_neighbours(self, trial: Trial) -> list[Trial]:
        arm = trial.arm
        if not self._takes_rate(arm.variant):
            return []
        known = {other.arm.rate for other in self.variant_trials(arm.variant, trial.place)}
        lower = max((rate for rate in known if rate < arm.rate), default=neighbour_rate(arm.rate, -1))
        higher = min((rate for rate in known if rate > arm.rate), default=neighbour_rate(arm.rate, 1))
        return [trial._replace(arm=arm._replace(rate=rate)) for rate in (lower, higher)]

    def _knob_neighbours(self, knob: TunedParameter, trial: Trial) -> list[Trial]:
        values = dict(trial.arm.knobs)
        changed = (tuple((values | {knob: value}).items()) for value in knob.neighbours(values[knob]))
        return [trial._replace(arm=trial.arm._replace(knobs=knobs)) for knobs in changed]

    def _probe_trials(self, trials: Iterable[Trial], steps: int, rounds: int = 0) -> None:
        lengths = {}
        for trial in trials:
            variant = trial.arm.variant
            period = self.trials.scenario(variant, 0).strategy.parameters.get("period") or 1
            # The first steps of a decay, and shorter decays too, favour rates that are too low.
            least = self.horizon if self.trials.has_decay(variant) else max(steps, MIN_ROUNDS, rounds * period)
            lengths[trial] = min(self.horizon, self.round_steps(variant, least))
        self.trials.probe(lengths)
