"""A finished run at another learning rate: the rate changes no event, so only the tape is played again."""

from __future__ import annotations

import copy
from dataclasses import replace
from typing import Final

from psgdsim.base.errors import Interrupted
from psgdsim.base.lazy import jax
from psgdsim.base.system.signals import route_interrupts
from psgdsim.core.task import Task
from psgdsim.core.trace import Outcome, RunJournal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.ranks.failure import FailureState
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.tape.recording import RecordedMark, RunRecording, TapedRun
from psgdsim.sim.values.tracing import trace_kernel
from psgdsim.strategies.symmetric import has_built_in_programs

MAX_ROWS: Final = 2**17
"""The most steps, over all ranks, of a run that is kept for other rates; each takes about 2 kB until the next run."""


def may_keep(experiment: Experiment) -> bool:
    """Return whether the rate can change only a run's values, and nothing but evaluations and rows looks at those."""
    strategy, schedule = experiment.strategy, experiment.task.schedule
    looks_at_values = schedule.has_target or schedule.is_saved or experiment.keeps_local or experiment.large is not None
    may_repeat_steps = strategy.recovery.elasticity is not None or experiment.resumed is not None
    is_short = experiment.num_ranks * experiment.expected_steps <= MAX_ROWS
    # A user's program may compute with `task.optimizer.learning_rate`, which the tape would hold as a constant.
    return has_built_in_programs(strategy) and is_short and not (looks_at_values or may_repeat_steps)


class KeptRun:
    """The latest run of a sweep's worker, if it can be repeated at other rates; the caller compares the scenarios."""

    def __init__(self) -> None:
        self._recording: RunRecording | None = None
        self._kept: tuple[RunRecording, Outcome, object] | None = None

    def follow(self, experiment: Experiment, run: TapedRun) -> None:
        """Forget any other run, and record one that is about to start."""
        self._kept = None
        self._recording = RunRecording(run, run.tape) if run.tape is not None and may_keep(experiment) else None

    def keep(self, experiment: Experiment, outcome: Outcome) -> None:
        """Keep the run that has ended, unless its values have had an effect."""
        recording, self._recording = self._recording, None
        has_replaced_updates = any(report.num_replaced for report in outcome.reports)
        if recording is not None and recording.tape.is_closed and outcome.error is None and not has_replaced_updates:
            recording.end(outcome)
            self._kept = recording, _copy(outcome), _optimizer_structure(experiment.task)

    def repeat(self, experiment: Experiment, journal: RunJournal | None) -> Outcome | None:
        """Return the outcome at an experiment's rate; None if that must be simulated, as when an update is NaN."""
        if self._kept is None:
            return None
        recording, kept, optimizer_structure = self._kept
        if _optimizer_structure(experiment.task) != optimizer_structure:
            return None
        evaluations = SimEvaluations(experiment, journal)
        evaluations.evaluate_initial()
        if not _play(recording, experiment.task.optimizer.learning_rate, evaluations):
            if journal is not None:
                journal.discard_results()
            return None
        outcome = _copy(kept)
        outcome.evals = evaluations.rows()
        recording.add_values(outcome)
        return outcome


def _play(recording: RunRecording, rate: float, evaluations: SimEvaluations) -> bool:
    """Play a recording and evaluate its models; return False at an update that must not be used."""
    failure = FailureState(VirtualClock())
    with route_interrupts(failure.interrupt):
        for observation in recording.play(rate):
            if isinstance(failure.error, Interrupted):
                raise failure.error
            if not isinstance(observation, RecordedMark):
                evaluations.add(*observation.arguments)
            elif observation.value.numbers.any():
                return False
    return True


def _copy(outcome: Outcome) -> Outcome:
    """Return an outcome that can be completed and written; it shares the rows, which are large."""
    reports = list(map(copy.copy, outcome.reports))
    return replace(outcome, reports=reports, warnings=list(outcome.warnings), ways=list(outcome.ways))


def _optimizer_structure(task: Task) -> object:
    """Return what an optimizer's step computes. The rate can be part of that, as beside a group with its own rate."""
    params = task.backward.shapes
    state = jax.eval_shape(task.start.function, params)
    leaves, tree = jax.tree.flatten((state, params))
    traced = trace_kernel(task.apply, tree, leaves)
    return object() if traced is None else traced.fingerprint
