"""The search for a large model: short runs tune and time the variants, and long runs give the contenders' steps.

A few rounds make local methods look much worse than they are in a real run. Long runs are slow, so a variant gets long
runs only while it could win with the most optimistic step count (branch and bound).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from statistics import fmean, geometric_mean

from psgdsim.planning.large_models import MAX_PERIOD, MIN_ROUNDS
from psgdsim.planning.lengths import MAX_TUNED_STEPS, LongRuns
from psgdsim.planning.libraries import library_name
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.search import TIE_RATIO, MethodSearch, Objective, StepRatioBand
from psgdsim.planning.trials import LONG_STEP_WORK, SearchArm, Trial, TrialRunner
from psgdsim.planning.widths import widen_trial


class LargeModelSearch(MethodSearch):
    """A search that ranks arms by the middle of their bands; `wider` defines a second small model."""

    def __init__(
        self,
        trials: TrialRunner,
        horizon: int,
        objective: Objective,
        is_late: Callable[[], bool],
        wider: Mapping[str, str],
    ) -> None:
        super().__init__(trials, horizon, objective, is_late)
        self._long_runs = LongRuns(trials, {})
        self._wider = LongRuns(trials, wider) if wider else None
        self._tried: set[tuple[MethodVariant, int]] = set()
        self._bands: dict[tuple[MethodVariant, int], tuple[SearchArm, StepRatioBand]] = {}
        self._references: dict[int, Trial] = {}

    # --- costs ------------------------------------------------------------------------------------------------

    def band(self, arm: SearchArm, index: int) -> StepRatioBand | None:
        """Return an arm's relative steps in long runs; None if the arm has had no long runs."""
        band_arm, band = self._bands.get(self._band_key(arm.variant, index), (None, None))
        return band if band_arm == arm else None

    def arms(self, index: int) -> list[SearchArm]:
        """Return the measured arms at one axis value; an arm with a band replaces the variant's other arms."""
        measured = super().arms(index)
        settled = {arm.variant for arm in measured if self.band(arm, index)}
        return [arm for arm in measured if arm.variant not in settled or self.band(arm, index)]

    def score(self, arm: SearchArm, index: int) -> float:
        """Return the cost in the middle of an arm's band; without a band, the cost of the short runs."""
        band, short_score = self.band(arm, index), super().score(arm, index)
        if band is None or short_score == math.inf or self._best_baseline_arm(index) is None:
            return short_score
        return self._cost_at_ratio(arm, index, geometric_mean(band.ratios))

    def steady_seconds(self, arm: SearchArm, index: int) -> float | None:
        """Return the time of a step in a long run, where a few rounds would distort the time [s]."""
        resolved, seconds = self.trials.scenario(arm.variant, index), self.trials.exchange(arm.variant, index).seconds
        is_steady = not (resolved.faults or resolved.changes or resolved.checkpoint)
        return seconds if is_steady and self.trials.period(arm.variant) > 1 and seconds < math.inf else None

    def _band_key(self, variant: MethodVariant, index: int) -> tuple[MethodVariant, int]:
        return variant, self.training_index(variant, index)

    def _best_baseline_arm(self, index: int) -> SearchArm | None:
        arms = [arm for arm in super().arms(index) if arm.variant.method == self.variants[0].method]
        scores = {arm: MethodSearch.score(self, arm, index) for arm in arms}
        return min((arm for arm in arms if scores[arm] < math.inf), key=scores.__getitem__, default=None)

    def _baseline_steps(self, index: int) -> float:
        """Return the baseline's steps to the target."""
        baseline = self._best_baseline_arm(index)
        return fmean(seed.steps for seed in self.seed_results(baseline, index)) if baseline else math.inf

    def _cost_at_ratio(self, arm: SearchArm, index: int, ratio: float) -> float:
        """Return an arm's cost at `ratio` times the baseline's steps."""
        return ratio * self._baseline_steps(index) * self.per_step(arm, index)

    # --- the contenders -----------------------------------------------------------------------------------------

    def expected_work(self, variant: MethodVariant) -> float:
        """Return the work that a variant probably needs, with four runs of the first length and one of the second."""
        length = self._first_length(variant) if self.trials.period(variant) <= MAX_PERIOD else 0
        return super().expected_work(variant) + 6 * LONG_STEP_WORK * length / self.trials.steps

    def race(self) -> None:
        """Give long runs to the arms that could win, and more steps to unfinished arms ahead of the winner."""
        self._train_contenders()
        super().race()
        self._train_contenders()
        for (_, home), (arm, band) in list(self._bands.items()):
            if len(self.seed_results(arm, home)) > band.num_seeds and not self.is_over_budget():
                self._add_band(Trial(arm, home))

    def try_reserves(self, variants: Sequence[MethodVariant], first_steps: int) -> None:
        """Start each longer reserve period from a shorter period's settings, and tune the other reserves."""
        for variant in variants:
            shorter = [
                Trial(arm, home) for (other, home), (arm, _) in self._bands.items() if other.method == variant.method
            ]
            is_new = variant not in (*self.variants, *self.left_out)
            if is_new and shorter and self.trials.period(shorter[0].arm.variant) > 1 and not self.is_over_budget():
                heirs = self.admit([variant])
                self.choose_algorithms(heirs)
                self.measure_trials(
                    trial._replace(arm=trial.arm._replace(variant=heir)) for heir in heirs for trial in shorter
                )
        self.race()
        super().try_reserves(variants, first_steps)

    def _train_contenders(self) -> None:
        while bounds := sorted(self._possible_winners(), key=lambda pair: pair[0]):
            if self.is_over_budget():
                return
            arm, index, _ = bounds[0][1]
            self._tried.add(key := self._band_key(arm.variant, index))
            length = self._first_length(arm.variant)
            self.meter.start_stage(f"training {arm.variant.name} for {length:,} and {2 * length:,} steps")
            self._references.setdefault(key[1], self._baseline_trial(index))
            self._add_band(self._retune(Trial(arm, key[1])))

    def _possible_winners(self) -> Iterator[tuple[float, Trial]]:
        """Yield (cost bound / best cost, trial) for trials that could win, overall or among library methods."""
        for index in self.indices:
            if self._best_baseline_arm(index) is None:
                continue
            arms = self._contending_arms(index)
            shipped = [arm for arm in arms if library_name(self.trials.scenario(arm.variant, index))]
            yield from self._possible_winners_among(dict.fromkeys(arms, 1.0), index)
            yield from self._possible_winners_among({arm: self.library_factor(arm, index) for arm in shipped}, index)

    def _possible_winners_among(self, factors: Mapping[SearchArm, float], index: int) -> Iterator[tuple[float, Trial]]:
        """Yield (cost bound / best cost, trial) for arms that could win once costs are scaled by `factors`."""
        settled = [
            factor * self.score(arm, index) for arm, factor in factors.items() if not self._awaits_long_runs(arm, index)
        ]
        best = min(settled, default=math.inf)
        for arm, factor in factors.items():
            if self._awaits_long_runs(arm, index) and (least := factor * self._cost_lower_bound(arm, index)) < best:
                yield least / best, Trial(arm, index)

    def _awaits_long_runs(self, arm: SearchArm, index: int) -> bool:
        variant = arm.variant
        is_affordable = self.trials.period(variant) <= MAX_PERIOD
        is_new = self._band_key(variant, index) not in self._tried
        return is_new and is_affordable and variant.method != self.variants[0].method

    def _cost_lower_bound(self, arm: SearchArm, index: int) -> float:
        """Return an optimistic cost for an arm without long runs.

        The bound assumes the steps of a shorter period, or else of the baseline. The arm's measured cost caps the
        bound.
        """
        period, known = self.trials.period(arm.variant), self.trials[Trial(arm, index)]
        shorter = [
            TIE_RATIO * geometric_mean(band.ratios)
            for other in self.arms(index)
            if other.variant.method == arm.variant.method and self.trials.period(other.variant) < period
            if (band := self.band(other, index))
        ]
        return min(
            self._cost_at_ratio(arm, index, min(shorter, default=1)), self.cost(known) if known.is_reached else math.inf
        )

    # --- their long runs ----------------------------------------------------------------------------------------

    def _first_length(self, variant: MethodVariant) -> int:
        period = self.trials.period(variant)
        return period * max(MIN_ROUNDS, math.ceil(self.trials.steps / period))

    def _baseline_trial(self, index: int) -> Trial:
        arm = self._best_baseline_arm(index) or self.tuning.initial_arm(self.variants[0])
        return Trial(arm, self.training_index(arm.variant, index))

    def _retune(self, trial: Trial) -> Trial:
        """Tune a trial again if its long runs are longer: a few rounds favour too little outer momentum."""
        length = self._first_length(trial.arm.variant)
        has_inherited = trial.arm.variant.is_reserve and length > MAX_TUNED_STEPS
        if length <= self.tuning.horizon or has_inherited:
            return trial
        usual = trial.arm._replace(knobs=self.tuning.initial_arm(trial.arm.variant).knobs)
        return self._long_runs.with_best_rate(self._long_runs.best([trial, trial._replace(arm=usual)], length), length)

    def _add_band(self, trial: Trial) -> None:
        """Compute a trial's band with all measured seeds, then measure the trial up to the target."""
        variant, reference = trial.arm.variant, self._references[trial.place]
        length, num_seeds = self._first_length(variant), max(1, len(self.seed_results(trial.arm, trial.place)))
        tried = [self._long_runs.step_ratio(trial._replace(seed=seed), length, reference) for seed in range(num_seeds)]
        firsts = [ratio for ratio in tried if ratio is not None]
        second = self._long_runs.step_ratio(trial, 2 * length, reference) if firsts else None
        if second is None or math.inf in (*firsts, second):
            stalls = f"more steps no longer improve {reference.arm.variant.method}"
            self.without_band[variant] = stalls if second is None else "a long run has failed"
            self._bands.pop((variant, trial.place), None)
            return
        rounds = length // self.trials.period(variant)
        ends = geometric_mean(firsts), second
        band = StepRatioBand(ends, (rounds, 2 * rounds), num_seeds, self._wider_ratio(trial, length))
        self._bands[variant, trial.place] = trial.arm, band
        enough = self.tuning.round_steps(variant, max(length, max(ends) * self.trials.steps))
        self.trials.measure(dict.fromkeys(self.equivalent_trials(trial), min(enough, 2 * length)))

    def _wider_ratio(self, trial: Trial, length: int) -> float | None:
        if self._wider is None:
            return None
        wide = self._wider.with_best_rate(widen_trial(trial, self.trials, self._wider.trials_of_length(length)), length)
        return self._wider.step_ratio(wide, length, self._references[trial.place])
