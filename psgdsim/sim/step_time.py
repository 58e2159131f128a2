"""The time of a step in a long, undisturbed run, from a few steps without values."""

from __future__ import annotations

import math
import time
from dataclasses import replace
from typing import Final, NamedTuple

from psgdsim.base.errors import Interrupted
from psgdsim.core.evaluation import MetricSet
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.task import Task
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import MAX_FULL_TRACE_RANKS, Experiment, build, retime_experiment, with_other_strategy
from psgdsim.scenario.schema import NO_EFFECT_KEYS, TIME_KEYS, Scenario
from psgdsim.sim import fast_paths
from psgdsim.sim.gc_tuning import reduced_gc
from psgdsim.sim.group_clock.run import ESTIMATE_WARNING
from psgdsim.sim.run import run_sim, run_without_values
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.strategies.capabilities import StaggeredExchanges, Steps

RANDOM_STEPS: Final = 32
"""The minimum number of steps that are averaged if step times differ."""

SETTLING_TOLERANCE: Final = 0.01
SETTLING_ROUNDS: Final = 6
"""The rounds that are averaged if the first two differ by more than the share `SETTLING_TOLERANCE`."""

SHORT_ROUND: Final = StaggeredExchanges(delay=0, shortest=8)
"""The round that a rough timer simulates for unequal workers, whose local steps the simulator cannot skip."""

_UNDISTURBED: Final = {"faults": (), "changes": (), "checkpoint": None}
_TASK_KEYS: Final = tuple(key for key in Scenario.model_fields if key not in TIME_KEYS | NO_EFFECT_KEYS)


class SteadyStep(NamedTuple):
    """The mean step of a long run.

    Attributes:
        seconds: the step time, including the step's share of a round's exchanges [s].
        utilisation: the share of that time in which a worker computes, in the mean over the workers.
        is_estimate: whether the group clock has estimated a collective, as in a normal run.
        local_seconds: the time of a step without an exchange [s]; None unless `has_local_first_step`.
    """

    seconds: float
    utilisation: float
    is_estimate: bool = False
    local_seconds: float | None = None


class _TimingWindow(NamedTuple):
    """The steps whose ends delimit the measurement, in whole rounds, and the number of steps to simulate."""

    first: int
    last: int
    num_steps: int


class _CachedBuild(NamedTuple):
    """The objects shared by scenarios that differ only in timing; `task` is the task that is timed."""

    experiment: Experiment
    task: Task


class StepTimer:
    """A timer of scenarios that ignores faults, changes, checkpoints, evaluations and stop rules.

    Scenarios that differ only in network and compute times (`TIME_KEYS`) are built and traced once. The timer keeps
    each task and the task's data for the timer's lifetime.

    Args:
        is_rough: whether the group clock may estimate the collectives of a few workers too, which is much faster.
    """

    def __init__(self, *, is_rough: bool = False) -> None:
        self._is_rough = is_rough
        self._builds: list[_CachedBuild] = []
        self._shapes = ShapeBackend()

    def __call__(self, scenario: Scenario, *, keeps_faults: bool = False) -> SteadyStep:
        """Return the steady step of a scenario; a few steps are trained only if times depend on values.

        With `keeps_faults`, faults apply after all, to time a run in which workers are absent from the start.

        Raises:
            PsgdsimError: the scenario cannot be built, or its run fails.
        """
        kept = {"faults": scenario.faults} if keeps_faults else {}
        experiment, cached = self._build_experiment(scenario.model_copy(update=_UNDISTURBED | kept))
        turns = self._turns(experiment)
        if turns is not None and _has_regular_steps(experiment) and not slow_start_rounds(experiment):
            return self._time_with_turns(experiment, cached, turns)
        window = _timing_window(experiment)
        outcome = self._run(experiment, cached, window)
        if not _has_settled(experiment, outcome):
            window = _timing_window(experiment, SETTLING_ROUNDS)
            outcome = self._run(experiment, cached, window)
        seconds = _mean_step_seconds(experiment, outcome, window)
        local = _first_step_seconds(experiment, outcome) if has_local_first_step(experiment.strategy.steps) else None
        return SteadyStep(seconds, worker_utilisation(experiment, outcome, seconds), _is_estimated(outcome), local)

    def experiment(self, scenario: Scenario) -> Experiment:
        """Return the timed experiment, for its memory and assumptions, without a second build."""
        return self._build_experiment(scenario.model_copy(update=_UNDISTURBED))[0]

    def _turns(self, experiment: Experiment) -> StaggeredExchanges | None:
        """Return the exchanges of a short round that can stand for the strategy's own, if there is one."""
        if not experiment.scenario.strategy.part.is_built_in:  # it may wrap one with turns, and have no key `period`
            return None
        steps = experiment.strategy.steps
        has_long_rounds = steps.repeats_from == 1 and steps.period > SHORT_ROUND.shortest
        is_unequal = _has_unequal_hosts(experiment) or bool(experiment.faults)
        return steps.turns or (SHORT_ROUND if self._is_rough and has_long_rounds and is_unequal else None)

    def _time_with_turns(self, experiment: Experiment, cached: _CachedBuild, turns: StaggeredExchanges) -> SteadyStep:
        """Simulate the shortest period, and add the remaining local steps of the real period."""
        period = experiment.strategy.steps.period
        experiment = _with_period(experiment, turns.shortest)
        last = turns.delay + turns.shortest
        window = _TimingWindow(turns.delay, last, last + 1)
        outcome = self._run(experiment, cached, window)
        local = _first_step_seconds(experiment, outcome)
        seconds = local + (_mean_step_seconds(experiment, outcome, window) - local) * turns.shortest / period
        return SteadyStep(seconds, worker_utilisation(experiment, outcome, seconds), _is_estimated(outcome), local)

    def _run(self, experiment: Experiment, cached: _CachedBuild, window: _TimingWindow) -> Outcome:
        time_only = _limit_to_window(replace(experiment, task=cached.task, large=None), window)
        with reduced_gc(experiment.num_ranks):
            outcome = run_without_values(time_only, self._shapes, keeps_series=False, is_rough=self._is_rough)
        if experiment.task.model.facts.has_values and not isinstance(outcome.error, Interrupted | None):
            outcome = run_sim(_limit_to_window(experiment, window))
        if outcome.error is not None:
            raise outcome.error
        return outcome

    def _build_experiment(self, scenario: Scenario) -> tuple[Experiment, _CachedBuild]:
        for cached in self._builds:
            if not _differing_keys(scenario, cached.experiment.scenario):
                return retime_experiment(cached.experiment, scenario, time.perf_counter), cached
        self._builds.append(self._with_known_task(scenario) or self._with_new_task(scenario))
        return self._builds[-1].experiment, self._builds[-1]

    def _with_known_task(self, scenario: Scenario) -> _CachedBuild | None:
        """Return a build that shares an earlier one's traces; the model `sized` is the same for all strategies."""
        accumulation = scenario.strategy.build().steps.accumulation
        alike = [
            cached
            for cached in self._builds
            if cached.experiment.has_sized_model
            and cached.experiment.large is None
            and _differing_keys(scenario, cached.experiment.scenario) <= {"strategy", "faults"}
        ]
        if not alike:
            return None
        same = next((cached.task for cached in alike if cached.task.accumulation == accumulation), None)
        task = same or alike[0].task.with_accumulation(accumulation)
        return _CachedBuild(
            with_other_strategy(replace(alike[0].experiment, task=task), scenario, time.perf_counter), task
        )

    def _with_new_task(self, scenario: Scenario) -> _CachedBuild:
        experiment = build(scenario, time.perf_counter)
        # Metrics take no time, but a program that computes some would need values. Tasks share only the kernels of
        # their origin, so this one becomes an origin, and needs the data to deal its own blocks.
        task = replace(experiment.clock_task, measures=MetricSet(), dataset=experiment.task.dataset, origin=None)
        return _CachedBuild(experiment, task)


def has_local_first_step(steps: Steps) -> bool:
    """Return whether a strategy's first step has no exchange, and a longer period only adds such steps."""
    return steps.turns is not None or (steps.repeats_from == 1 and steps.period > 1)


def _with_period(experiment: Experiment, period: int) -> Experiment:
    spec = experiment.scenario.strategy
    return replace(experiment, strategy=replace(spec, parameters={**spec.parameters, "period": period}).build())


def _differing_keys(first: Scenario, second: Scenario) -> set[str]:
    return {key for key in _TASK_KEYS if getattr(first, key) != getattr(second, key)}


def _timing_window(experiment: Experiment, rounds: int = 1) -> _TimingWindow:
    strategy = experiment.strategy
    period = strategy.steps.period
    length = rounds * period if _has_regular_steps(experiment) else period * math.ceil(RANDOM_STEPS / period)
    opening = slow_start_rounds(experiment)
    if strategy.steps.repeats_from is None:
        # The first round fills the pipeline, and the last step waits for all that is in flight.
        first = period * max(opening, math.ceil(rounds / 2))
        return _TimingWindow(first, first + length, first + length + 1)
    first = strategy.steps.repeats_from - 1 + opening * period
    return _TimingWindow(first, first + length, first + length)


def slow_start_rounds(experiment: Experiment) -> int:
    """Return the rounds of TCP's slow start: a message opens the window to half its size, and the next one fully."""
    tcp = experiment.network.tcp_model
    return 2 if tcp is not None and tcp.slow_start else 0


def _has_settled(experiment: Experiment, outcome: Outcome) -> bool:
    """Return whether the first two rounds of a pipeline end alike; exchanges that overlap each other need more."""
    steps = experiment.strategy.steps
    if steps.repeats_from is not None or not _has_regular_steps(experiment):
        return True
    ends = [0.0, *(row["time"] for row in outcome.reports[experiment.timed_ranks(outcome.reports)[0]].rows)]
    rounds = [after - before for before, after in zip(ends, ends[steps.period : 2 * steps.period + 1], strict=False)]
    return all(
        math.isclose(seconds, rounds[-1], rel_tol=SETTLING_TOLERANCE) for seconds in rounds[(steps.period + 2) // 3 :]
    )


def _has_unequal_hosts(experiment: Experiment) -> bool:
    return any(kind.speed != 1 for kind in experiment.scenario.hosts.kinds)


def _has_regular_steps(experiment: Experiment) -> bool:
    return experiment.compute.is_steady and experiment.strategy.is_lock_step


def _limit_to_window(experiment: Experiment, window: _TimingWindow) -> Experiment:
    """Return the experiment for the steps of a window, without evaluations or a timeline."""
    # The rows of many workers take longer than their simulation; in lock step, the first one keeps the pace of all.
    is_many = experiment.world_size > MAX_FULL_TRACE_RANKS and fast_paths.is_symmetric(experiment)
    is_first_typical = not (_has_unequal_hosts(experiment) or experiment.faults)
    changes = {"trace": "off" if is_many and is_first_typical else "steps"}
    if experiment.scenario.execution == "batched" and fast_paths.is_symmetric(experiment):
        changes["execution"] = "estimated"  # as for the model `sized`, whatever the model is
    scenario = experiment.scenario.model_copy(update=changes)
    schedule = Schedule(window.num_steps)
    return replace(experiment, scenario=scenario, task=experiment.task.derived(schedule=schedule))


def _first_step_seconds(experiment: Experiment, outcome: Outcome) -> float:
    return _mean_step_seconds(experiment, outcome, _TimingWindow(0, 1, 1))


def _mean_step_seconds(experiment: Experiment, outcome: Outcome, window: _TimingWindow) -> float:
    """Return the mean step time in the window [s], or over all steps if no rows mark the window's ends."""
    spans = []
    for rank in experiment.timed_ranks(outcome.reports):
        ends = {0: 0.0} | {row["step"]: row["time"] for row in outcome.reports[rank].rows}
        if window.first in ends and window.last in ends:
            spans.append((ends[window.first], ends[window.last]))
    if not spans:
        return outcome.time / experiment.num_steps(outcome.rows)
    start, end = map(max, zip(*spans, strict=True))
    return float(end - start) / (window.last - window.first)


def worker_utilisation(experiment: Experiment, outcome: Outcome, seconds: float) -> float:
    """Return the share of the time in which the workers of a run compute, if each step takes `seconds`."""
    computing = experiment.mean_seconds(outcome, range(experiment.world_size))["compute"]
    total = seconds * experiment.num_steps(outcome.rows) if experiment.strategy.is_lock_step else outcome.time
    return min(1.0, computing / total) if total else 0.0


def _is_estimated(outcome: Outcome) -> bool:
    return any(warning.code == ESTIMATE_WARNING.code for warning in outcome.warnings)
