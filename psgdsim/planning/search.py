"""Race the tuned variants of a plan to the target at each axis value, then refine the finalists."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from statistics import fmean
from typing import Final, Literal, NamedTuple

from psgdsim.base.errors import PsgdsimError, first_line
from psgdsim.planning.algorithms import choose_exchanges
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.trials import SearchArm, Trial, TrialResult, TrialRunner
from psgdsim.planning.tuning import VariantTuner

Objective = Literal["time", "bytes"]

TIE_RATIO: Final = 1.05
"""Means within this factor are too close to call, whatever the seeds say."""

FINALIST_RATIO: Final = 1.25
"""An arm that costs at most this multiple of the best is a finalist, and gets more seeds."""

MAX_FINALISTS: Final = 3
"""The most finalists at one value of the axis."""

MAX_REFINEMENTS: Final = 4
"""How often the finalists are refined while that yields a new winner."""

PATIENCE: Final = 2
"""A run of this many times the first length is not repeated with more steps if it improves too slowly to win."""


class StepRatioBand(NamedTuple):
    """The steps that an arm needs in long runs of a small model, as multiples of the baseline's.

    Attributes:
        ratios: at each length.
        rounds: the rounds of each length.
        num_seeds: the seeds of the first length, whose ratio is the geometric mean over the seeds.
        wider: the ratio of a second small model at the first length; infinite if that failed, and None if not tried.
    """

    ratios: tuple[float, ...]
    rounds: tuple[int, ...]
    num_seeds: int = 1
    wider: float | None = None


class MethodSearch:
    """The state of a search.

    Args:
        trials: runs and remembers the trials.
        horizon: the `max_steps` of each variant's first measurement.
        objective: the quantity to minimise.
        is_late: whether the time budget is used up; the search then only measures each variant's best arm.

    Attributes:
        variants: the variants that fit the scenario.
        left_out: the reason for each variant that does not fit.
        without_band: the reason why a variant's long runs have given no band.
        was_cut_short: whether the budget has cut the search short.
    """

    def __init__(self, trials: TrialRunner, horizon: int, objective: Objective, is_late: Callable[[], bool]) -> None:
        self.trials, self.objective = trials, objective
        self.tuning = VariantTuner(trials, horizon, self.is_over_budget)
        self.variants: list[MethodVariant] = []
        self.left_out: dict[MethodVariant, str] = {}
        self.without_band: dict[MethodVariant, str] = {}
        self.meter = trials.runs.meter
        self.indices = range(len(trials.axis.values))
        self.was_cut_short, self._check_budget = False, is_late
        self._is_timing = trials.axis.is_timing

    def is_over_budget(self) -> bool:
        """Whether the budget is used up; the caller leaves something undone if so."""
        self.was_cut_short = self._check_budget()
        return self.was_cut_short

    # --- trials and their costs -------------------------------------------------------------------------------

    def training_index(self, variant: MethodVariant, index: int) -> int:
        """Return the axis index at which a variant trains: the middle if the axis does not affect learning."""
        return len(self.indices) // 2 if self.trials.trains_once(variant, index) else index

    def equivalent_trials(self, trial: Trial) -> list[Trial]:
        """Return a trial's copies at all axis values that share one training run."""
        variant = trial.arm.variant
        return [
            trial._replace(place=i)
            for i in self.indices
            if self.training_index(variant, i) == self.training_index(variant, trial.place)
        ]

    def seed_results(self, arm: SearchArm, index: int) -> list[TrialResult]:
        """Return the measurement of each seed that an arm has been run with; a failed run costs infinity."""
        results: list[TrialResult] = []
        while self.trials[trial := Trial(arm, index, len(results))].length or (results and trial in self.trials.errors):
            results.append(self.trials[trial])
        return results

    def cost(self, progress: TrialResult) -> float:
        """Return the time or the bytes of a measurement."""
        return float(getattr(progress.cost, self.objective))

    def score(self, arm: SearchArm, index: int) -> float:
        """Return the mean of the objective over an arm's seeds; infinite unless all reach the target."""
        return fmean(
            [self.cost(seed) if seed.is_reached else math.inf for seed in self.seed_results(arm, index)] or [math.inf]
        )

    def band(self, arm: SearchArm, index: int) -> StepRatioBand | None:  # noqa: ARG002 - for `LargeModelSearch`
        """Return the steps of an arm in long runs, which only the search for a large model has."""
        return None

    def steady_seconds(self, arm: SearchArm, index: int) -> float | None:  # noqa: ARG002 - likewise
        """Return a step time [s] that replaces the arm's measured step time; None to use the measurement."""
        return None

    def per_step(self, arm: SearchArm, index: int) -> float:
        """Return the time or the bytes of an arm's step."""
        seeds = self.seed_results(arm, index)
        return self.steady_seconds(arm, index) or sum(map(self.cost, seeds)) / sum(seed.steps for seed in seeds)

    def library_factor(self, arm: SearchArm, index: int) -> float:
        """Return an arm's slowdown factor with the library's algorithm."""
        delay = self.trials.exchange(arm.variant, index).library_delay
        return 1 + delay / max(self.per_step(arm, index), 1e-300) if delay else 1.0

    def arms(self, index: int) -> list[SearchArm]:
        """Return the arms that have been measured at one value of the axis."""
        return [trial.arm for trial, known in self.trials.progress.items() if trial[1:] == (index, 0) and known.length]

    def ranking(self, index: int) -> list[SearchArm]:
        """Return the arms that reach the target at one value of the axis, the best first."""
        scores = {arm: self.score(arm, index) for arm in self.arms(index)}
        return sorted((arm for arm in scores if scores[arm] < math.inf), key=scores.__getitem__)

    def best(self, method: str, index: int) -> SearchArm | None:
        """Return a method's best arm at one value of the axis, if any reaches the target."""
        return next((arm for arm in self.ranking(index) if arm.variant.method == method), None)

    def finalists(self, index: int) -> list[SearchArm]:
        """Return the best arms at one value of the axis."""
        ranking = self.ranking(index)[:MAX_FINALISTS]
        return [arm for arm in ranking if self.score(arm, index) <= FINALIST_RATIO * self.score(ranking[0], index)]

    # --- tuning -----------------------------------------------------------------------------------------------

    def admit(self, variants: Iterable[MethodVariant]) -> list[MethodVariant]:
        """Return the variants that fit the scenario at all values of the axis, and record why others do not."""
        valid = []
        for variant in variants:
            try:
                for index in self.indices:
                    self.trials.scenario(variant, index)
            except PsgdsimError as error:
                self.left_out[variant] = first_line(error)
            else:
                valid.append(variant)
        self.variants += valid
        return valid

    def expected_work(self, variant: MethodVariant) -> float:
        """Return the usual number of runs needed to measure a variant, in the unit of `PlanProgress`."""
        probes = 5 + 2 * len(self.tuning.initial_arm(variant).knobs)
        return probes * (1 if self._is_timing else len(self.indices)) + len(self.indices)

    def choose_algorithms(self, variants: Iterable[MethodVariant]) -> None:
        """Choose each variant's fastest algorithm, unless bytes count: a faster algorithm may send more."""
        new = [candidate for candidate in dict.fromkeys(variants) if candidate not in self.trials.exchanges]
        for num, variant in enumerate(new if self.objective == "time" else (), start=1):
            self.meter.start_stage(f"timing the algorithms of {variant.name} ({num} of {len(new)})")
            proven = {choice.name for exchanges in self.trials.exchanges.values() for choice in exchanges}
            self.trials.exchanges[variant] = choose_exchanges(
                self.trials, variant, proven if self.is_over_budget() else ()
            )

    def tune(self, variants: Sequence[MethodVariant], first_steps: int) -> None:
        """Find and measure each variant's best settings, with measurements at all axis values."""
        if not variants:
            return
        self.choose_algorithms(variants)
        self.meter.start_stage(f"tuning {_format_methods(variant.method for variant in variants)}")
        tuning, places = self.tuning, [len(self.indices) // 2] if self._is_timing else self.indices
        leaders = tuning.tune([(variant, place) for variant in variants for place in places], first_steps)
        self.trials.measure(dict.fromkeys(leaders, tuning.horizon))
        missed = [
            trial
            for trial in leaders
            if not (self.trials[trial].is_reached or self.trials.has_decay(trial.arm.variant))
        ]
        seconds = (
            {trial: tuning.second_choice(trial) for trial in missed} if missed and not self.is_over_budget() else {}
        )
        self.trials.probe({trial: tuning.horizon for more in seconds.values() for trial in more})
        self.measure_trials(tuning.best([trial, *seconds.get(trial, ())])[0] for trial in leaders)

    def measure_trials(self, trials: Iterable[Trial]) -> None:
        """Measure trials at their axis value, or at all values if the axis only affects timing."""
        self.trials.measure({twin: self.tuning.horizon for trial in trials for twin in self._across_axis(trial)})

    def _across_axis(self, trial: Trial) -> list[Trial]:
        return [trial._replace(place=index) for index in self.indices] if self._is_timing else [trial]

    def try_reserves(self, variants: Sequence[MethodVariant], first_steps: int) -> None:
        """Tune the variants in reserve whose neighbour is a finalist."""
        best = {arm.variant for index in self.indices for arm in self.finalists(index)}
        wanted = [
            variant
            for i, variant in enumerate(variants)
            if variant.is_reserve
            and variant not in (*self.variants, *self.left_out)
            and any(other in best and other.method == variant.method for other in variants[max(0, i - 1) : i + 2])
        ]
        if wanted and not self.is_over_budget():
            self.tune(self.admit(wanted), first_steps)
            self.race()

    # --- the race ---------------------------------------------------------------------------------------------

    def race(self) -> None:
        """Keep giving more steps to trials that have missed the target but could still win."""
        while hopeful := [trial for trial, lead in self.unfinished_leads().items() if self._can_still_win(trial, lead)]:
            if self.is_over_budget():
                return
            self.meter.start_stage(f"continuing {_format_methods(trial.arm.variant.method for trial in hopeful)}")
            lengths = {
                trial: self.tuning.next_length(trial.arm.variant, self.trials[trial].length) for trial in hopeful
            }
            self.trials.measure({twin: lengths[trial] for trial in hopeful for twin in self.equivalent_trials(trial)})

    def unfinished_leads(self) -> dict[Trial, float]:
        """Map each trial that stopped before the target and below the cost to beat to that cost / trial cost."""
        leads = {}
        for index in self.indices:
            best = [self.score(arm, index) for arm in self.ranking(index)[:1]]
            for arm in self._contending_arms(index):
                seeds = self.seed_results(arm, index)
                # Where other seeds arrive, the mean decides, so one seed may take longer than the winner.
                limit = max([0.0, *best, *(2 * self.cost(result) for result in seeds if result.is_reached)])
                for seed, result in enumerate(seeds):
                    if not result.is_reached and self.cost(result) < limit:
                        leads[Trial(arm, index, seed)] = limit / max(self.cost(result), 1e-300)
        return leads

    def _contending_arms(self, index: int) -> list[SearchArm]:
        """Return the arms that have reached the target with the first seed, and the best of each other variant."""
        trials = self.tuning.best([Trial(arm, index) for arm in self.arms(index)], len(self.trials.progress))
        firsts = {trial.arm.variant: trial for trial in reversed(trials)}
        return [trial.arm for trial in trials if self.trials[trial].is_reached or trial == firsts[trial.arm.variant]]

    def _can_still_win(self, trial: Trial, lead: float) -> bool:
        """Whether a trial could win at the pace of the run's second half; learning curves only flatten."""
        known, goal = self.trials[trial], self.trials.criterion.merit(self.trials.target)
        is_young = known.length < PATIENCE * self.tuning.horizon
        return known.merit > -math.inf and (is_young or known.merit + 2 * known.gain * (lead - 1) >= goal)

    # --- the finalists ------------------------------------------------------------------------------------------

    def settle_finalists(self, baseline: str, num_seeds: int) -> None:
        """Refine the finalists and run more seeds, at least twice, because the first seed may have been lucky."""
        for turn in range(MAX_REFINEMENTS):
            refined = {arm for index in self.indices for arm in self.finalists(index)}
            self._refine_finalists()
            self._confirm_finalists(baseline, num_seeds)
            if turn and all(arm in refined for index in self.indices for arm in self.ranking(index)[:1]):
                return

    def _refine_finalists(self) -> None:
        """Probe the neighbouring settings of each finalist, and measure the best if it needs fewer steps."""
        leaders = (
            Trial(arm, self.training_index(arm.variant, i))
            for i in self.indices
            for arm in self.finalists(i)
            if not self.band(arm, i)
        )
        finalists = {(leader.arm, self._is_timing or leader.place): leader for leader in leaders}.values()
        if not finalists or self.is_over_budget():
            return
        beside = {trial: self.tuning.neighbours(trial) for trial in finalists}
        self.trials.probe({other: self._probe_length(trial) for trial in beside for other in beside[trial]})
        lengths: dict[Trial, int] = {}
        for trial, others in beside.items():
            steps = fmean(seed.steps for seed in self.seed_results(trial.arm, trial.place))
            for rival in self.tuning.best(other for other in others if self.trials[other].rank[0] < steps):
                lengths |= dict.fromkeys(self._across_axis(rival), self.trials[trial].length)
        self.trials.measure(lengths)

    def _probe_length(self, trial: Trial) -> int:
        """Return the length of a probe that shows whether another setting arrives sooner, with the same decay."""
        known = self.trials[trial]
        if self.trials.has_decay(trial.arm.variant):
            return known.length
        return min(known.length, self.tuning.round_steps(trial.arm.variant, known.steps))

    def _complete_winners(self) -> None:
        """Give each winner as many steps at the other values as where it wins, so that crossovers can be found."""
        winners = [Trial(arm, index) for index in self.indices for arm in self.ranking(index)[:1]]
        lengths = {twin: self.trials[trial].length for trial in winners for twin in self._across_axis(trial)}
        self.trials.measure({} if self._check_budget() else lengths)

    def _confirm_finalists(self, baseline: str, num_seeds: int) -> None:
        """Measure the finalists and the baseline with more seeds, until every finalist has `num_seeds` seeds."""
        while True:
            self._complete_winners()
            self.race()
            firsts = [
                Trial(arm, i) for i in self.indices for arm in (*self.finalists(i), self.best(baseline, i)) if arm
            ]
            lengths = {
                trial._replace(seed=seed): self.trials[first].length
                for first in firsts
                for trial in self.equivalent_trials(first)
                for seed in range(num_seeds)
            }
            missing = {trial: length for trial, length in lengths.items() if trial not in self.trials.progress}
            if not missing or self.is_over_budget():
                return
            self.meter.start_stage(f"confirming {_format_methods(trial.arm.variant.method for trial in missing)}")
            self.trials.measure(missing)


def _format_methods(methods: Iterable[str]) -> str:
    """Return the methods' names, or only a count if the names would not fit into a progress line."""
    names = dict.fromkeys(methods)
    return ", ".join(names) if len(names) <= 3 else f"{len(names)} methods"
