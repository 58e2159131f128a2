"""Train a small model for many rounds, and find how many times the baseline's steps a method needs there.

Each run has a whole schedule and no target. The baseline runs at lengths that differ by factors of 2. Between the two
lengths that enclose a method's result, the baseline's steps are interpolated on a logarithmic scale. So one run per
method is enough.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

from psgdsim.planning.methods import merge_settings, neighbour_rate
from psgdsim.planning.trials import SearchArm, Trial, TrialRunner
from psgdsim.runs.retiming import is_timing_independent

EVALUATIONS: Final = 10
MIN_ROWS: Final = 2000
"""Without a decay, a run's result is the best of this many evaluations. Each has at least this many samples."""

MAX_RATE_MOVES: Final = 2
"""How often a learning rate may move to a better neighbour."""

MAX_TUNED_STEPS: Final = 4000
"""Runs longer than both this limit and the scenario's length keep the settings of a shorter run [steps]."""

_SCHEDULE_STEP_KEYS: Final = ("total_steps", "warmup_steps", "every_steps", "half_life", "steps")


class _StretchedTrials(TrialRunner):
    """Probes whose whole schedule is scaled to the probe's length."""

    def setting(self, trial: Trial, length: int, *, is_probe: bool = False) -> dict[str, str]:
        variant = trial.arm.variant
        resolved, schedule = self.scenario(variant, trial.place), self.schedule(variant)
        scaled = {
            key: math.ceil(schedule[key] * length / self.steps) for key in _SCHEDULE_STEP_KEYS if schedule.get(key)
        }
        if scaled.keys() >= {"warmup_steps", "total_steps"}:
            scaled["warmup_steps"] = min(scaled["warmup_steps"], scaled["total_steps"] - 1)
        keys = {f"optimizer.schedule.{key}": str(steps) for key, steps in scaled.items()}
        keys["evaluate.every"] = f"{length if self.has_decay(variant) else math.ceil(length / EVALUATIONS)} steps"
        if resolved.evaluate.max_rows:
            keys["evaluate.max_rows"] = str(max(resolved.evaluate.max_rows, MIN_ROWS))
        is_plain = (resolved.strategy.kind, resolved.codec.kind) == ("all_reduce", "identity")
        if is_plain and is_timing_independent(resolved):  # they change no value, but need a slower engine
            keys |= {
                f"strategy.{key}": "null" for key in ("bucket_size", "chunk") if resolved.strategy.parameters.get(key)
            }
        return merge_settings(super().setting(trial, length, is_probe=is_probe), keys)


class LongRuns:
    """The runs of one small model at several lengths.

    Args:
        trials: the trials of the plan's search.
        model: the changes to the scenario that give this small model.
    """

    def __init__(self, trials: TrialRunner, model: Mapping[str, str]) -> None:
        self._short_trials, self._model = trials, model
        self._trials: dict[int, TrialRunner] = {}
        self._baselines: dict[tuple[Trial, int], SearchArm] = {}

    def trials_of_length(self, length: int) -> TrialRunner:
        """Return the trials of one length."""
        if length not in self._trials:
            short = self._short_trials
            common = merge_settings(short.common, self._model, {"target": "null", "trace": '"off"'})
            labels = {**self._model, "target": "null"}
            stretched = _StretchedTrials(
                short.source, common, short.axis, short.runs, short.criterion, short.steps, labels
            )
            stretched.exchanges = short.exchanges
            self._trials[length] = stretched
        return self._trials[length]

    def merit(self, trial: Trial, length: int) -> float:
        """Return the result of a run, as in `MetricCriterion.merit`; minus infinity for a failed run."""
        return self.trials_of_length(length)[self.best([trial], length)].merit

    def best(self, group: Iterable[Trial], length: int) -> Trial:
        """Return the trial with the best result; the first among equals."""
        trials, members = self.trials_of_length(length), list(group)
        trials.probe({trial: length for trial in members if trial not in trials.progress})
        return max(members, key=lambda trial: trials[trial].merit)

    def with_best_rate(self, trial: Trial, length: int) -> Trial:
        """Return a trial with the learning rate that suits a length."""
        if length > max(MAX_TUNED_STEPS, self._short_trials.steps):
            return trial
        directions = [-1, 1]
        for _ in range(MAX_RATE_MOVES):
            beside = {
                trial._replace(arm=trial.arm._replace(rate=neighbour_rate(trial.arm.rate, d))): d for d in directions
            }
            trial = self.best([trial, *beside], length)
            directions = [beside[trial]] if trial in beside else []
        return trial

    def step_ratio(self, trial: Trial, length: int, baseline: Trial) -> float | None:
        """Return a run's steps divided by the steps that the baseline needs for the same result.

        The ratio is infinite if the run fails, and None if the baseline fails or no longer improves with more steps.
        """
        merit = self.merit(trial, length)
        if merit == -math.inf:
            return math.inf

        def reached(doublings: int) -> float:
            arm = self._tuned_baseline(baseline, doublings)
            return self.merit(Trial(arm, baseline.place, trial.seed), self._doubled_steps(doublings))

        high = 0
        while reached(high) < merit and self._doubled_steps(high) < 2 * length:
            high += 1
            if high > 1 and reached(high) <= reached(high - 2):  # one doubling may be lost in the noise
                return None
        while self._doubled_steps(high) > 1 and reached(high - 1) >= merit:
            high -= 1
        below, above = reached(high - 1), reached(high)
        share = (above - merit) / (above - below) if below < merit < above else 0.0
        is_at_limit = merit == above and reached(high + 1) <= above  # such as an accuracy of 1
        if is_at_limit or above == -math.inf:
            return None
        return length / self._doubled_steps(high) * math.pow(2, share)

    def _doubled_steps(self, doublings: int) -> int:
        return math.ceil(self._short_trials.steps * 2.0**doublings)

    def _tuned_baseline(self, baseline: Trial, doublings: int) -> SearchArm:
        """Return the baseline's tuned arm at one length; tuning starts from the previous length's arm."""
        doublings = max(doublings, 0)
        if (baseline, doublings) not in self._baselines:
            start = baseline._replace(arm=self._tuned_baseline(baseline, doublings - 1)) if doublings else baseline
            self._baselines[baseline, doublings] = self.with_best_rate(start, self._doubled_steps(doublings)).arm
        return self._baselines[baseline, doublings]
