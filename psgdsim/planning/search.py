"""Race the tuned variants of a plan to the target at each axis value, then refine the finalists."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from statistics import fmean
from typing import Final, Literal, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.planning.algorithms import choose_exchanges
from psgdsim.planning.methods import Variant
from psgdsim.planning.trials import Arm, Progress, Trial, Trials
from psgdsim.planning.tuning import Tuning

Objective = Literal["time", "bytes"]

TIE: Final = 1.05
"""Means within this factor are too close to call, whatever the seeds say."""

CLOSE: Final = 1.25
"""An arm that costs at most this multiple of the best is a finalist, and gets more seeds."""

MAX_LEADERS: Final = 3
"""The most finalists at one value of the axis."""

MAX_LOOKS: Final = 4
"""How often the finalists are refined while that yields a new winner."""

PATIENCE: Final = 2
"""A run of this many times the first length is not repeated with more steps if it improves too slowly to win."""


class Band(NamedTuple):
    """The steps that an arm needs in long runs of a small model, as multiples of the baseline's.

    Attributes:
        ratios: at each length.
        rounds: the rounds of each length.
        num_seeds: the seeds of the first length, whose ratio is their geometric mean.
        wider: the ratio of a second small model at the first length; infinite if that failed, and None if not tried.
    """

    ratios: tuple[float, ...]
    rounds: tuple[int, ...]
    num_seeds: int = 1
    wider: float | None = None


class Search:
    """The state of a search.

    Args:
        trials: runs and remembers the trials.
        horizon: the `max_steps` of each variant's first measurement.
        objective: what to minimise.
        is_late: whether the time budget is used up; the search then only measures each variant's best arm.

    Attributes:
        variants: the variants that fit the scenario.
        left_out: the reason for each variant that does not fit.
        without_band: the reason why a variant's long runs have given no band.
        was_late: whether the budget has cut the search short.
    """

    def __init__(self, trials: Trials, horizon: int, objective: Objective, is_late: Callable[[], bool]) -> None:
        self.trials, self.objective = trials, objective
        self.tuning = Tuning(trials, horizon, self.is_late)
        self.variants: list[Variant] = []
        self.left_out: dict[Variant, str] = {}
        self.without_band: dict[Variant, str] = {}
        self.meter = trials.runs.meter
        self.indices = range(len(trials.axis.values))
        self.was_late, self._is_over_budget = False, is_late
        self._is_timing = trials.axis.is_timing

    def is_late(self) -> bool:
        """Whether the budget is used up; the caller leaves something undone if so."""
        self.was_late = self._is_over_budget()
        return self.was_late

    # --- trials and their costs -------------------------------------------------------------------------------

    def home(self, variant: Variant, index: int) -> int:
        """Return the axis index at which a variant trains: the middle if the axis does not affect learning."""
        return len(self.indices) // 2 if self.trials.learns_alike(variant, index) else index

    def alike(self, trial: Trial) -> list[Trial]:
        """Return a trial's copies at all axis values that share one training run."""
        variant = trial.arm.variant
        return [
            trial._replace(place=i) for i in self.indices if self.home(variant, i) == self.home(variant, trial.place)
        ]

    def measured(self, arm: Arm, index: int) -> list[Progress]:
        """Return the measurement of each seed that an arm has been run with; a failed one costs infinity."""
        found: list[Progress] = []
        while self.trials[trial := Trial(arm, index, len(found))].length or (found and trial in self.trials.errors):
            found.append(self.trials[trial])
        return found

    def cost(self, progress: Progress) -> float:
        """Return the time or the bytes of a measurement."""
        return float(getattr(progress.cost, self.objective))

    def score(self, arm: Arm, index: int) -> float:
        """Return the mean of the objective over an arm's seeds; infinite unless all reach the target."""
        return fmean(
            [self.cost(each) if each.is_reached else math.inf for each in self.measured(arm, index)] or [math.inf]
        )

    def band(self, arm: Arm, index: int) -> Band | None:  # noqa: ARG002 - for `LongSearch`
        """Return the steps of an arm in long runs, which only the search for a large model has."""
        return None

    def steady_seconds(self, arm: Arm, index: int) -> float | None:  # noqa: ARG002 - likewise
        """Return a step time [s] that replaces the arm's measured step time; None to use the measurement."""
        return None

    def per_step(self, arm: Arm, index: int) -> float:
        """Return the time or the bytes of an arm's step."""
        seeds = self.measured(arm, index)
        return self.steady_seconds(arm, index) or sum(map(self.cost, seeds)) / sum(each.steps for each in seeds)

    def library_factor(self, arm: Arm, index: int) -> float:
        """Return how many times as long an arm takes with the algorithm of its library."""
        delay = self.trials.exchange(arm.variant, index).library_delay
        return 1 + delay / max(self.per_step(arm, index), 1e-300) if delay else 1.0

    def arms(self, index: int) -> list[Arm]:
        """Return the arms that have been measured at one value of the axis."""
        return [each.arm for each, known in self.trials.progress.items() if each[1:] == (index, 0) and known.length]

    def ranking(self, index: int) -> list[Arm]:
        """Return the arms that reach the target at one value of the axis, the best first."""
        scores = {arm: self.score(arm, index) for arm in self.arms(index)}
        return sorted((arm for arm in scores if scores[arm] < math.inf), key=scores.__getitem__)

    def best(self, method: str, index: int) -> Arm | None:
        """Return a method's best arm at one value of the axis, if any reaches the target."""
        return next((arm for arm in self.ranking(index) if arm.variant.method == method), None)

    def finalists(self, index: int) -> list[Arm]:
        """Return the best arms at one value of the axis."""
        ranking = self.ranking(index)[:MAX_LEADERS]
        return [arm for arm in ranking if self.score(arm, index) <= CLOSE * self.score(ranking[0], index)]

    # --- tuning -----------------------------------------------------------------------------------------------

    def admit(self, variants: Iterable[Variant]) -> list[Variant]:
        """Return the variants that fit the scenario at all values of the axis, and record why others do not."""
        found = []
        for variant in variants:
            try:
                for index in self.indices:
                    self.trials.scenario(variant, index)
            except PsgdsimError as error:
                self.left_out[variant] = str(error).partition("\n")[0]
            else:
                found.append(variant)
        self.variants += found
        return found

    def work_of(self, variant: Variant) -> float:
        """Return the runs that a variant usually needs until it is measured, as `Meter` counts them."""
        probes = 5 + 2 * len(self.tuning.own_arm(variant).knobs)
        return probes * (1 if self._is_timing else len(self.indices)) + len(self.indices)

    def choose_algorithms(self, variants: Iterable[Variant]) -> None:
        """Give variants their fastest algorithms, unless bytes count: a faster algorithm may send more."""
        new = [each for each in dict.fromkeys(variants) if each not in self.trials.exchanges]
        for num, variant in enumerate(new if self.objective == "time" else (), start=1):
            self.meter.enter(f"timing the algorithms of {variant.name} ({num} of {len(new)})")
            proven = {each.name for exchanges in self.trials.exchanges.values() for each in exchanges}
            self.trials.exchanges[variant] = choose_exchanges(self.trials, variant, proven if self.is_late() else ())

    def tune(self, variants: Sequence[Variant], first_steps: int) -> None:
        """Find each variant's best settings, and measure them at all values of the axis."""
        if not variants:
            return
        self.choose_algorithms(variants)
        self.meter.enter(f"tuning {_some(each.method for each in variants)}")
        tuning, places = self.tuning, [len(self.indices) // 2] if self._is_timing else self.indices
        leaders = tuning.tune([(each, place) for each in variants for place in places], first_steps)
        self.trials.measure(dict.fromkeys(leaders, tuning.horizon))
        missed = [
            each for each in leaders if not (self.trials[each].is_reached or self.trials.has_decay(each.arm.variant))
        ]
        seconds = {each: tuning.second_choice(each) for each in missed} if missed and not self.is_late() else {}
        self.trials.probe({trial: tuning.horizon for more in seconds.values() for trial in more})
        self.enter(tuning.best([each, *seconds.get(each, ())])[0] for each in leaders)

    def enter(self, trials: Iterable[Trial]) -> None:
        """Measure trials at their axis value, or at all values if the axis only affects timing."""
        self.trials.measure({each: self.tuning.horizon for trial in trials for each in self._everywhere(trial)})

    def _everywhere(self, trial: Trial) -> list[Trial]:
        return [trial._replace(place=index) for index in self.indices] if self._is_timing else [trial]

    def widen(self, variants: Sequence[Variant], first_steps: int) -> None:
        """Tune the variants in reserve whose neighbour is a finalist."""
        best = {arm.variant for index in self.indices for arm in self.finalists(index)}
        wanted = [
            variant
            for i, variant in enumerate(variants)
            if variant.is_reserve
            and variant not in (*self.variants, *self.left_out)
            and any(each in best and each.method == variant.method for each in variants[max(0, i - 1) : i + 2])
        ]
        if wanted and not self.is_late():
            self.tune(self.admit(wanted), first_steps)
            self.race()

    # --- the race ---------------------------------------------------------------------------------------------

    def race(self) -> None:
        """Give more steps to each trial that has missed the target while it could still be the first."""
        while hopeful := [trial for trial, lead in self.ahead().items() if self._may_arrive(trial, lead)]:
            if self.is_late():
                return
            self.meter.enter(f"continuing {_some(trial.arm.variant.method for trial in hopeful)}")
            lengths = {trial: self.tuning.longer(trial.arm.variant, self.trials[trial].length) for trial in hopeful}
            self.trials.measure({each: lengths[trial] for trial in hopeful for each in self.alike(trial)})

    def ahead(self) -> dict[Trial, float]:
        """Return trials that stopped before the target and below the cost to beat, with that cost over theirs."""
        found = {}
        for index in self.indices:
            best = [self.score(arm, index) for arm in self.ranking(index)[:1]]
            for arm in self._contenders(index):
                seeds = self.measured(arm, index)
                # Where other seeds arrive, the mean decides, so one seed may take longer than the winner.
                limit = max([0.0, *best, *(2 * self.cost(each) for each in seeds if each.is_reached)])
                for seed, each in enumerate(seeds):
                    if not each.is_reached and self.cost(each) < limit:
                        found[Trial(arm, index, seed)] = limit / max(self.cost(each), 1e-300)
        return found

    def _contenders(self, index: int) -> list[Arm]:
        """Return the arms that have reached the target with the first seed, and the best of each other variant."""
        trials = self.tuning.best([Trial(arm, index) for arm in self.arms(index)], len(self.trials.progress))
        firsts = {trial.arm.variant: trial for trial in reversed(trials)}
        return [each.arm for each in trials if self.trials[each].is_reached or each == firsts[each.arm.variant]]

    def _may_arrive(self, trial: Trial, lead: float) -> bool:
        """Whether a trial could win at the pace of its run's second half; learning curves only flatten."""
        known, goal = self.trials[trial], self.trials.criterion.merit(self.trials.target)
        is_young = known.length < PATIENCE * self.tuning.horizon
        return known.merit > -math.inf and (is_young or known.merit + 2 * known.gain * (lead - 1) >= goal)

    # --- the finalists ------------------------------------------------------------------------------------------

    def decide(self, baseline: str, num_seeds: int) -> None:
        """Refine the finalists and give them more seeds, at least twice, because the first seed may have been lucky."""
        for look in range(MAX_LOOKS):
            refined = {arm for index in self.indices for arm in self.finalists(index)}
            self._look_again()
            self._confirm(baseline, num_seeds)
            if look and all(arm in refined for index in self.indices for arm in self.ranking(index)[:1]):
                return

    def _look_again(self) -> None:
        """Probe the neighbouring settings of each finalist, and measure the best if it needs fewer steps."""
        every = (
            Trial(arm, self.home(arm.variant, i))
            for i in self.indices
            for arm in self.finalists(i)
            if not self.band(arm, i)
        )
        finalists = {(each.arm, self._is_timing or each.place): each for each in every}.values()
        if not finalists or self.is_late():
            return
        beside = {trial: self.tuning.beside(trial) for trial in finalists}
        self.trials.probe({each: self._enough_for(trial) for trial in beside for each in beside[trial]})
        lengths: dict[Trial, int] = {}
        for trial, others in beside.items():
            steps = fmean(each.steps for each in self.measured(trial.arm, trial.place))
            for rival in self.tuning.best(each for each in others if self.trials[each].rank[0] < steps):
                lengths |= dict.fromkeys(self._everywhere(rival), self.trials[trial].length)
        self.trials.measure(lengths)

    def _enough_for(self, trial: Trial) -> int:
        """Return the length of a probe that shows whether another setting arrives sooner, with the same decay."""
        known = self.trials[trial]
        if self.trials.has_decay(trial.arm.variant):
            return known.length
        return min(known.length, self.tuning.rounded(trial.arm.variant, known.steps))

    def _complete_winners(self) -> None:
        """Give each winner as many steps at the other values as where it wins, so that crossovers can be found."""
        winners = [Trial(arm, index) for index in self.indices for arm in self.ranking(index)[:1]]
        lengths = {each: self.trials[trial].length for trial in winners for each in self._everywhere(trial)}
        self.trials.measure({} if self._is_over_budget() else lengths)

    def _confirm(self, baseline: str, num_seeds: int) -> None:
        """Measure the finalists and the baseline with more seeds, until all finalists have them."""
        while True:
            self._complete_winners()
            self.race()
            firsts = [
                Trial(arm, i) for i in self.indices for arm in (*self.finalists(i), self.best(baseline, i)) if arm
            ]
            lengths = {
                each._replace(seed=seed): self.trials[first].length
                for first in firsts
                for each in self.alike(first)
                for seed in range(num_seeds)
            }
            missing = {trial: length for trial, length in lengths.items() if trial not in self.trials.progress}
            if not missing or self.is_late():
                return
            self.meter.enter(f"confirming {_some(trial.arm.variant.method for trial in missing)}")
            self.trials.measure(missing)


def _some(methods: Iterable[str]) -> str:
    """List the methods, or count them if they would not fit into a progress line."""
    names = dict.fromkeys(methods)
    return ", ".join(names) if len(names) <= 3 else f"{len(names)} methods"
