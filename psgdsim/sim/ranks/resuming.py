"""Checkpointing and resuming of simulations.

A coroutine's local variables cannot be restored, but the scenario determines what programs do. A resumed simulation
therefore replays its clock from the start and skips all computations that were already done. A checkpoint holds the
tensors that were still referenced, each keyed by the call that returned it, and the few numbers that programs had read,
because these determine the control flow.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from time import monotonic
from typing import Any
from weakref import WeakValueDictionary

import numpy as np

from psgdsim.base.errors import ScenarioError
from psgdsim.base.io.treedef import filled, named_like, outline
from psgdsim.base.lazy import jax
from psgdsim.base.per_rank import Each, PerRank
from psgdsim.core.node import Kernel
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import Journal
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.values import Value, Values, numbers
from psgdsim.sim.values.rows import Rows
from psgdsim.sim.values.shapes import Blank, Shapes
from psgdsim.sim.values.side_by_side import SideBySide
from psgdsim.sim.values.vectorized import VectorizedValues

_ASTRAY = (
    "the strategy's steps before the checkpoint are not those that were saved, as if they depended on where the run "
    "ends; start a new run"
)

_IS_CURRENT = "fuses_steps"
"""The key that is true in a checkpoint whose calls are numbered as they are now."""

_TIMING = "timing"
"""The key of `_timing` in a checkpoint."""


class RankValues:
    """The values of one rank in a run that is checkpointed, or resumed from the result of `state`."""

    def __init__(
        self, values: Values, shapes: Shapes, saved: Mapping[str, Any] | None, changed: set[RankValues]
    ) -> None:
        self._values, self._shapes = values, shapes
        self._changed = changed  # shared: the ranks with calls since their last `hold`
        self._held: dict[tuple[int, int], Value] = {}
        self._num_calls, self._num_known = 0, 0 if saved is None else saved["num_calls"]
        self._known = {} if saved is None else _tensors(saved)
        self._decisions: list[Any] = [] if saved is None else list(saved["decisions"])
        self._decided = iter(self._decisions[:])
        self._in_use: WeakValueDictionary[tuple[int, int], Value] = WeakValueDictionary()
        self._scalars: dict[tuple[int, int], Any] = {}  # the numbers of those in use
        self._course, self._known_course = 0, None if saved is None else saved["course"]  # checksums of the calls
        self.has_caught_up = not self._num_known

    def call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a kernel."""
        place = self._num_calls
        self._num_calls += 1
        self._changed.add(self)
        result = (self._recall if place < self._num_known else self._compute)(kernel, arguments)
        leaves = jax.tree.leaves(result)
        self._course = zlib.crc32(f"{kernel.kind} {len(leaves)}".encode(), self._course)
        if self._num_calls == self._num_known:
            self.has_caught_up = self._course == self._known_course
            if not self.has_caught_up:
                raise ScenarioError(_ASTRAY)
        for i, leaf in enumerate(leaves):
            if isinstance(leaf, Value):
                self._in_use[place, i] = leaf
                if place < self._num_known:
                    self._give(leaf, (place, i))
        return result

    def _give(self, value: Value, place: tuple[int, int]) -> None:
        """Supply the saved contents of a recalled value."""
        if isinstance(value, Blank):
            value.give(self._known.get(place))

    def _compute(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        result = self._values.call(kernel, arguments)
        if self._shapes.of(kernel, arguments) is None:
            self._decisions.append(_noted(result, lambda _: None))
        return result

    def _recall(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return blank values for a call that the run has made before it was saved."""
        if self._shapes.of(kernel, arguments) is not None:
            return self._shapes.call(kernel, arguments)
        found = _read(next(self._decided), lambda dtype, _, shape: Blank(shape, dtype))
        state = arguments[1] if kernel.kind == "codec" else None  # the one part of a result with named tuples in it
        return named_like(found, (None, state) if kernel.judge is None else ((None, state), None))

    def read(self, value: Any) -> Any:
        """Return the numbers behind a value."""
        noted = next(self._decided, None)
        if noted is not None:
            return _read(noted, lambda dtype, data, shape: np.frombuffer(bytes.fromhex(data), dtype).reshape(shape))
        found = numbers(value)
        self._decisions.append(_noted(found, lambda leaf: leaf.tobytes().hex()))
        return found

    def hold(self) -> None:
        """Keep the values that are in use now until the run ends."""
        self._held.update(self._in_use.items())

    def state(self) -> dict[str, Any]:
        """Return the state needed to resume."""
        tensors, scalars = {}, defaultdict[str, list[Any]](list)
        in_use = dict(self._in_use)
        self._scalars = {place: number for place, number in self._scalars.items() if place in in_use}
        for place, value in in_use.items():
            if isinstance(value, Blank) and not value.is_ready:
                continue  # it was unreferenced at the previous checkpoint
            if type(value) is Rows and (value.is_blank or value.call is not None):
                continue  # likewise, or it is deferred
            if value.shape == () and type(value) is not Rows:
                number = self._scalars.get(place)
                if number is None:
                    number = self._scalars[place] = value.numbers
                scalars[str(value.dtype)].append((*place, number))
            else:
                tensors[place] = value.array
        columns = {dtype: [np.array(column) for column in zip(*rows, strict=True)] for dtype, rows in scalars.items()}
        return {
            "num_calls": self._num_calls,
            "course": self._course,
            "decisions": self._decisions[:],
            "tensors": tensors,
            "scalars": columns,
        }


class VectorizedRankValues(RankValues):
    """The values of all ranks in a checkpointed run of the vectorized engine.

    Saving computes nothing, or rounding would depend on when a run is saved. A deferred call keeps its inputs alive,
    so these are saved, and the resumed run defers the call again.
    """

    _values: VectorizedValues

    def __init__(
        self, values: VectorizedValues, shapes: Shapes, saved: Mapping[str, Any] | None, changed: set[RankValues]
    ) -> None:
        super().__init__(values, shapes, saved, changed)
        self._deferred = set() if saved is None else {tuple(place) for place in saved["deferred"]}

    def _compute(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        return (self._values.call if _is_per_rank(arguments) else super()._compute)(kernel, arguments)

    def _recall(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        return (self._values.recall if _is_per_rank(arguments) else super()._recall)(kernel, arguments)

    def _give(self, value: Value, place: tuple[int, int]) -> None:
        if type(value) is Rows and place not in self._deferred:
            value.settle(jax.device_put(self._known[place]) if place in self._known else None)
        super()._give(value, place)

    def state(self) -> dict[str, Any]:
        """Return the state needed to resume."""
        deferred = [place for place, value in self._in_use.items() if type(value) is Rows and value.call is not None]
        return {**super().state(), "deferred": deferred}


def _is_per_rank(arguments: tuple[Any, ...]) -> bool:
    return any(type(leaf) in (Rows, PerRank, Each) for leaf in jax.tree.leaves(arguments))


def is_outdated(saved: RunState) -> bool:
    """Return whether the programs that wrote a checkpoint made other calls than they do now."""
    return not saved.ranks[0].get(_IS_CURRENT)


def is_timed_otherwise(saved: RunState, experiment: Experiment) -> bool:
    """Return whether the run that wrote a checkpoint took another course, by other settings or an earlier release."""
    return bool(saved.ranks[0].get(_TIMING, "") != _timing(experiment))


def _timing(experiment: Experiment) -> str:
    """Describe the settings that a resume may change, and that the steps before a checkpoint depend on."""
    keeping, real, faults = experiment.scenario.checkpoint, experiment.scenario.real, experiment.faults
    parts: list[object] = []
    if keeping is not None and experiment.times_checkpoints:
        parts += [str(keeping.every), keeping.restart, keeping.write_rate, keeping.read_rate]
    if experiment.strategy.recovery.elasticity is not None:
        parts.append(real.coordinator_latency)
    if real.startup_time or sum(fault.may_lose_ranks for fault in faults) > 1:  # these may overlap
        parts.append(real.startup_time)
    if faults and experiment.large is not None and experiment.strategy.updates.is_in_pieces:
        parts.append("own buckets")  # releases before 0.7 numbered the small model's calls by the large one's clock
    schedule = experiment.task.schedule
    if schedule.evaluate_seconds is not None and schedule.has_target and experiment.strategy.is_lock_step:
        parts.append("verdicts")  # ranks wait for them, which moves the later evaluations to other steps
    return " ".join(map(str, parts))


def former_ends(saved: RunState) -> list[int]:
    """Return the steps at which a run has ended, before it was extended."""
    return list(saved.ranks[0]["ends"])


def is_of_vectorized(saved: RunState) -> bool:
    """Return whether a checkpoint was written by the vectorized engine."""
    return "deferred" in saved.ranks[0]


def _tensors(saved: Mapping[str, Any]) -> dict[tuple[int, int], Any]:
    """Return the saved tensors, keyed by the call that returned them and the leaf of its result."""
    known = dict(saved["tensors"])
    for calls, leaves, values in saved["scalars"].values():
        known |= zip(zip(calls.tolist(), leaves.tolist(), strict=True), values, strict=True)
    return known


def _noted(tree: Any, data: Callable[[Any], Any]) -> Any:
    """Return a tree with a text in place of each array: its dtype, data and shape."""
    plain, leaves = outline(tree)
    return [plain, [[str(leaf.dtype), data(leaf), *leaf.shape] for leaf in leaves]]


def _read(noted: Any, leaf: Callable[[Any, Any, tuple[int, ...]], Any]) -> Any:
    """Rebuild a tree from the result of `_noted`."""
    plain, leaves = noted
    return filled(plain, [leaf(np.dtype(dtype), data, tuple(shape)) for dtype, data, *shape in leaves])


class Resuming:
    """Checkpoints a simulation on the scenario's schedule, and resumes it from a checkpoint."""

    def __init__(self, experiment: Experiment, values: Values, journal: Journal | None) -> None:
        self._saved, self._schedule, self._journal = experiment.resumed, experiment.task.schedule, journal
        self._values, self._shapes, self._ranks = values, Shapes(), dict[int, RankValues]()
        self._is_saved = journal is not None and self._schedule.is_saved
        self._saved_at, self._timing = monotonic(), _timing(experiment)
        self._is_empty = isinstance(values, Shapes) and experiment.times_checkpoints  # only the last one is of any use
        self._first_end = self._last_step = 0 if self._saved is None else self._saved.step
        self._former_ends: list[int] = [] if self._saved is None else former_ends(self._saved)
        self._ends = set(self._former_ends)
        self._changed: set[RankValues] = set()
        self._why, self._has_file = _ASTRAY, self._saved is not None

    def hold(self) -> None:
        """Keep all values that are in use now: the calling program may end before the last step is saved.

        A program also uses values that other ranks have computed. Only ranks with new calls need another look.
        """
        while self._is_saved and self._changed:
            self._changed.pop().hold()

    def is_last(self, step: int, *, is_over: bool) -> bool:
        """Return whether a step is the last, or was in an earlier run: a round cut short then must be cut again."""
        if is_over:
            self._ends.add(step)
        return is_over or step in self._former_ends

    def rewind(self, step: int) -> None:
        """Allow the run to end before the checkpoint that it has resumed from, because it goes back to a step."""
        self._first_end = min(self._first_end, step) if self.has_caught_up else self._first_end

    @property
    def has_caught_up(self) -> bool:
        """Whether all ranks have passed the point at which they were saved."""
        return all(values.has_caught_up for values in self._ranks.values())

    def refuse_if_astray(self) -> None:
        """Raise if the run failed before all ranks reached the checkpoint; its folder stays unchanged."""
        if not self.has_caught_up:
            raise ScenarioError(self._why)

    @property
    def evals(self) -> tuple[int, list[dict[str, Any]]]:
        """The step after which the run was saved, and the rows of all evaluations until then."""
        return (0, []) if self._saved is None else (self._saved.step, self._saved.evals)

    def start(self, node: Rank) -> Values:
        """Return the `Values` that computes a node's values; vectorized workers share it with servers."""
        rank = node.ranks[0]
        values = self._values.of_rank(rank) if isinstance(self._values, SideBySide) else self._values
        if self._is_empty or (self._saved is None and not self._is_saved):
            return values
        saved = None if self._saved is None else self._saved.ranks[rank]
        if saved is not None:
            node.log.num_replaced = saved["num_replaced"]
        if not isinstance(self._values, VectorizedValues):
            self._ranks[rank] = RankValues(values, self._shapes, saved, self._changed)
        elif rank == 0:
            self._ranks[rank] = VectorizedRankValues(self._values, self._shapes, saved, self._changed)
        return self._ranks[rank if rank in self._ranks else 0]

    def end_step(
        self, step: int, nodes: Iterable[Rank], evals: Callable[[], list[dict[str, Any]]], *, is_end: bool
    ) -> None:
        """Save a checkpoint if one is due, after the counting rank has ended a step, possibly the last."""
        if not self.is_due(step, is_end=is_end):
            return
        ranks: dict[int, dict[str, Any]] = {node.ranks[0]: {"num_replaced": node.log.num_replaced} for node in nodes}
        for rank, values in self._ranks.items():
            ranks[rank] |= values.state()
        self.save(step, ranks, evals())

    def is_due(self, step: int, *, is_end: bool) -> bool:
        """Return whether to save after a step; raise if it ends a resumed run before its checkpoint."""
        if is_end and step < self._first_end:
            self._why = f"the run would end after step {step}, before its checkpoint of step {self._first_end}"
            raise ScenarioError(self._why)
        if not self._is_saved or step <= self._last_step:
            return False
        seconds, self._last_step = self._schedule.checkpoint_seconds, step  # a step that is made again is not saved
        if self._is_empty:
            return is_end
        is_late = seconds is not None and monotonic() - self._saved_at >= seconds
        return is_end or is_late or self._schedule.is_checkpoint(step)

    def save_unless_saved(self, step: int) -> None:
        """Let a run that has ended without a file, after going back to a step, be extended from the start."""
        if self._journal is not None and not self._has_file:
            self._journal.save(RunState(step, {0: {_IS_CURRENT: True, _TIMING: None, "ends": []}}, []))

    def save(self, step: int, ranks: dict[int, dict[str, Any]], evals: list[dict[str, Any]]) -> None:
        """Write the checkpoint of a step."""
        assert self._journal is not None
        self._last_step, self._saved_at, self._has_file = step, monotonic(), True
        ranks[0]["ends"] = sorted(self._ends | ({step} if step >= self._schedule.last_step else set()))
        ranks[0] |= {_IS_CURRENT: True, _TIMING: self._timing}
        self._journal.save(RunState(step, ranks, evals))
