"""Checkpointing and resuming of simulations.

A coroutine's local variables cannot be restored, but the scenario determines the programs' behaviour. A resumed
simulation therefore replays the clock from the start and skips all computations that were already done. A checkpoint
holds the tensors that were still referenced, keyed by the producing call, and the few numbers that programs had read,
which determine the control flow. If programs compute outside pure kernels, a replay would need every array ever read.
Such a checkpoint holds no values, and the run is computed again.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from time import monotonic
from typing import Any, Final

from psgdsim.base.errors import ResumeMismatchError, ScenarioError
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import RankLog, RunJournal
from psgdsim.scenario.building.schedule import cuts_round
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.recovery.rank_values import ResumableBackend, SavedTensors, VectorizedResumableBackend
from psgdsim.sim.recovery.row_archive import RowArchive
from psgdsim.sim.values import ValueBackend
from psgdsim.sim.values.parallel import ParallelBackend
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.sim.values.tape.backend import TapeBackend
from psgdsim.sim.values.vectorized import VectorizedBackend

CALLS_VERSION: Final = 2
"""The version of the calls that simulated programs make. Raising it makes every stored simulation start over.

A change for only some strategies needs none if it alters the kinds or number of calls: their checksum tells.
"""

_CALLS_KEY: Final = "calls"
"""The key of `CALLS_VERSION` in a checkpoint."""

_TIMING_KEY: Final = "timing"
"""The key of `_timing_signature` in a checkpoint."""

_TIME_LIMIT_KEY: Final = "max_time"
"""The `max_time` that has ended the run at the step of a checkpoint."""

_DEFERRED_KEY: Final = "defers_timeline"
"""The key of `Experiment.defers_timeline` in a checkpoint, which lacks it if that is false."""

_NO_REPLAY_KEY: Final = "obstacle"
"""The key of `ResumableBackend.no_replay_reason` in a checkpoint."""

_TAPE_KEY: Final = "tape"
"""Whether every rank's program has run on a tape until the checkpoint."""


def is_taped_checkpoint(saved: RunState) -> bool:
    """Return whether the event-driven engine has computed a checkpoint's values on a tape."""
    return bool(saved.ranks[0].get(_TAPE_KEY))


def continued_from(experiment: Experiment, saved: RunState) -> Experiment:
    """Return a simulation that resumes from a checkpoint; a timeline changes a ring's calls, so it stays as it was."""
    return replace(experiment, resumed=saved, defers_timeline=bool(saved.ranks[0].get(_DEFERRED_KEY)))


def no_replay_reason(saved: RunState) -> str:
    """Return why a checkpoint holds no values; empty if the checkpoint has values."""
    return str(saved.ranks[0].get(_NO_REPLAY_KEY, ""))


def has_different_calls(saved: RunState) -> bool:
    """Return whether a checkpoint names its tensors by calls that programs no longer make."""
    is_of_arrivals_first = "updates" in saved.ranks[0]  # that engine, up to 0.27, ran no programs
    return is_of_arrivals_first or bool(saved.ranks[0].get(_CALLS_KEY) != CALLS_VERSION)


def has_different_timing(saved: RunState, experiment: Experiment) -> bool:
    """Return whether a checkpoint's run was timed differently, due to settings that a resume may change."""
    return bool(saved.ranks[0].get(_TIMING_KEY, "") != _timing_signature(experiment))


def _timing_signature(experiment: Experiment) -> str:
    """Describe the settings that a resume may change, and that the steps before a checkpoint depend on."""
    settings = experiment.scenario.checkpoint
    real = experiment.scenario.real
    costs = experiment.costs
    faults = experiment.faults
    parts: list[object] = []
    if settings is not None and experiment.times_checkpoints:
        parts += [str(settings.every), settings.restart, costs.write_rate, costs.read_rate]
    if experiment.strategy.recovery.elasticity is not None:
        parts.append(real.coordinator_latency)
    if costs.startup_time or sum(fault.may_lose_ranks for fault in faults) > 1:  # these may overlap
        parts.append(costs.startup_time)
    schedule = experiment.task.schedule
    if schedule.evaluate_seconds is not None and schedule.has_target and experiment.strategy.is_lock_step:
        parts.append("verdicts")  # ranks wait for them, which moves the later evaluations to other steps
    return " ".join(map(str, parts))


def empty_checkpoint(step: int) -> RunState:
    """Return a checkpoint that makes a resumed run simulate from the start."""
    return RunState(step, {0: {_CALLS_KEY: CALLS_VERSION, _TIMING_KEY: None, "ends": []}}, [])


def previous_end_steps(saved: RunState) -> list[int]:
    """Return the steps at which a run ended before being extended."""
    return list(saved.ranks[0]["ends"])


def has_short_round(saved: RunState, experiment: Experiment) -> bool:
    """Return whether a checkpoint has values of a round that an earlier limit has ended early."""
    if no_replay_reason(saved) or has_different_calls(saved) or has_different_timing(saved, experiment):
        return False
    schedule = experiment.task.schedule
    is_out_of_time = schedule.max_time is not None and saved.ranks[0].get(_TIME_LIMIT_KEY) == schedule.max_time
    old_ends = {*previous_end_steps(saved)} - {saved.step if is_out_of_time else schedule.last_step}
    return any(cuts_round(experiment.strategy, experiment.task, experiment.world_size, step) for step in old_ends)


def is_vectorized_checkpoint(saved: RunState) -> bool:
    """Return whether a checkpoint was written by the vectorized engine."""
    return "deferred" in saved.ranks[0]


class ResumeManager:
    """The manager that checkpoints a simulation on the scenario's schedule, and resumes from a checkpoint.

    Attributes:
        before_saving: raises if a value must not be used, so that no checkpoint has such a value.
    """

    def __init__(self, experiment: Experiment, values: ValueBackend, journal: RunJournal | None) -> None:
        self.before_saving: Callable[[], None] = lambda: None
        self._saved = experiment.resumed
        self._schedule = experiment.task.schedule
        self._journal = journal
        self._values = values
        # Without values, skipped steps copy earlier rows, and a retimed run fills its rows in afterwards.
        self._file = None if journal is None else journal.row_file
        self.archive = RowArchive(None if isinstance(values, ShapeBackend) else self._file, self._saved)
        self._logs: list[RankLog] = []
        self._shapes = ShapeBackend()
        self._backends: dict[int, ResumableBackend] = {}
        self._changed: set[ResumableBackend] = set()
        self._saves_checkpoints = journal is not None and self._schedule.is_saved
        # Without values a checkpoint holds nothing, so only the last one is of any use.
        self._is_empty = isinstance(values, ShapeBackend) and experiment.times_checkpoints
        self._saved_at = monotonic()
        self._timing = _timing_signature(experiment)
        self._restored = SavedTensors()
        self._defers_timeline = experiment.defers_timeline
        self._has_file = self._saved is not None
        self._last_step = 0 if self._saved is None else self._saved.step
        self._min_end_step = self._last_step  # the run must not end before this step
        self._previous_end_steps = [] if self._saved is None else previous_end_steps(self._saved)
        self._end_steps = set(self._previous_end_steps)
        self._refusal: ScenarioError = ResumeMismatchError()

    def pin_live_values(self) -> None:
        """Keep all values that are in use now: the calling program may end before the last step is saved.

        A program also uses values that other ranks have computed. Only ranks with new calls need to pin their values
        again.
        """
        while self._saves_checkpoints and self._changed:
            self._changed.pop().pin_live_values()

    def is_last(self, step: int, *, is_over: bool) -> bool:
        """Return whether a step is the last, or was in an earlier run: a round cut short then must be cut again."""
        if is_over:
            self._end_steps.add(step)
        return is_over or step in self._previous_end_steps

    def was_last(self, step: int) -> bool:
        """Return the answer that `is_last` has given for a step."""
        return step in self._end_steps

    def rewind(self, step: int) -> None:
        """Record a rollback to `step`, which allows a resumed run to end before the step of the checkpoint."""
        if self.has_caught_up:
            self._min_end_step = min(self._min_end_step, step)

    @property
    def has_caught_up(self) -> bool:
        """Whether all ranks have passed the point at which the checkpoint was saved."""
        return all(values.has_caught_up for values in self._backends.values())

    def check_caught_up(self) -> None:
        """Raise unless all ranks have reached the checkpoint; the run's folder stays unchanged."""
        if not self.has_caught_up:
            raise self._refusal

    @property
    def saved_evals(self) -> tuple[int, Sequence[dict[str, Any]]]:
        """The step after which the run was saved, and the rows of all evaluations until then."""
        return (0, []) if self._saved is None else (self._saved.step, self._saved.evals)

    def backend_for(self, log: RankLog) -> ValueBackend:
        """Return the `ValueBackend` for the owner of a log; vectorized workers and servers share one backend."""
        self._logs.append(log)
        rank = log.rank
        values = self._values
        if isinstance(values, ParallelBackend):
            values = values.for_rank(rank)
        if self._is_empty or (self._saved is None and not self._saves_checkpoints):
            return values
        saved = None if self._saved is None else self._saved.ranks[rank]
        if saved is not None:
            log.num_replaced = saved["num_replaced"]
        is_vectorized = isinstance(values, VectorizedBackend)
        if rank == 0 or not is_vectorized:
            kind = VectorizedResumableBackend if is_vectorized else ResumableBackend
            self._backends[rank] = kind(values, self._shapes, saved, self._changed, self._restored, self._file)
        return self._backends.get(rank) or self._backends[0]

    def end_step(self, step: int, evals: Callable[[], Sequence[dict[str, Any]]], *, is_end: bool) -> None:
        """Save a checkpoint if one is due, after the counting rank has ended a step, possibly the last."""
        if not self.is_due(step, is_end=is_end):
            return
        if not (is_end or self.has_caught_up):  # with local steps, a slower rank may still be before the checkpoint
            return
        self.check_caught_up()
        self.before_saving()
        reasons = (values.no_replay_reason for values in self._backends.values())
        if reason := next(filter(None, reasons), ""):
            self.save(step, {0: {_NO_REPLAY_KEY: reason}}, evals())
            return
        ranks: dict[int, dict[str, Any]] = {log.rank: {"num_replaced": log.num_replaced} for log in self._logs}
        arrays: dict[Hashable, Any] = {}
        for rank, values in self._backends.items():
            ranks[rank] |= values.state(arrays)
        ranks[0] |= self.archive.state() | {_TAPE_KEY: isinstance(self._values, TapeBackend)}
        self.save(step, ranks, evals())

    def is_due(self, step: int, *, is_end: bool) -> bool:
        """Return whether to save after a step; raise if a resumed run would end before the checkpoint's step."""
        if is_end and step < self._min_end_step:
            self._refusal = ScenarioError(
                f"the run would end after step {step}, before its checkpoint of step {self._min_end_step}"
            )
            raise self._refusal
        if not self._saves_checkpoints or step <= self._last_step:
            return False
        self._last_step = step  # a step that is made again is not saved
        if self._is_empty:
            return is_end
        seconds = self._schedule.checkpoint_seconds
        is_late = seconds is not None and monotonic() - self._saved_at >= seconds
        return is_end or is_late or self._schedule.is_saved_step(step)

    def ensure_checkpoint(self, step: int) -> None:
        """Write an empty checkpoint if a rolled-back run has none, so the run can be extended from the start."""
        if self._journal is not None and not self._has_file:
            self._journal.save(empty_checkpoint(step))

    def save(self, step: int, ranks: dict[int, dict[str, Any]], evals: Sequence[dict[str, Any]]) -> None:
        """Write the checkpoint of a step."""
        assert self._journal is not None
        self._last_step = step
        self._saved_at = monotonic()
        self._has_file = True
        ends = set(self._end_steps)
        last_step = self._schedule.last_step
        if step >= last_step or any(log.step >= last_step for log in self._logs if self._schedule.spare_checkpoint):
            ends.add(int(last_step))  # a rank that is ahead may already have begun to end its short round
        ranks[0]["ends"] = sorted(ends)
        if step < last_step and step in self._end_steps and self._schedule.max_time is not None:
            ranks[0][_TIME_LIMIT_KEY] = self._schedule.max_time
        ranks[0] |= {_CALLS_KEY: CALLS_VERSION, _TIMING_KEY: self._timing}
        if self._defers_timeline:
            ranks[0][_DEFERRED_KEY] = True
        self._journal.save(RunState(step, ranks, evals))
