"""A whole run's tape, and what the run has looked at meanwhile, so that both can be repeated at another rate."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, Protocol

from psgdsim.base.lazy import jax
from psgdsim.base.types import PyTree
from psgdsim.core.trace import Outcome
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.handles import Computed, DType, Leaf, Value
from psgdsim.sim.values.rows import RowValue, StackedValue
from psgdsim.sim.values.tape.backend import TapeBackend, TapeStretch
from psgdsim.sim.values.tape.memory import ADDRESS_MASK, TapedValue
from psgdsim.sim.values.tape.words import decode

RecordedCell = tuple[dict[str, Any], str, Value]
"""A row of an outcome, one of its columns, and the tensor that a program has recorded there."""


class RecordedMark(NamedTuple):
    """The result of a kernel that a `Kernel.judge` has checked."""

    value: Value


class RecordedEvaluation(NamedTuple):
    """The arguments of `SimEvaluations.add`."""

    arguments: tuple[Any, ...]


class _Cells(NamedTuple):
    """Cells of one type: the row and the column of each, and the address of its number."""

    places: list[tuple[dict[str, Any], str]]
    addresses: list[int]


class TapedRun(Protocol):
    """An engine whose run can be recorded."""

    tape: TapeBackend | None
    evaluations: SimEvaluations
    late_checks: Any

    def keep_rows(self) -> None:
        """Keep all rows and their tensors in memory, for `recorded_cells`."""

    def recorded_cells(self, outcome: Outcome) -> Iterator[RecordedCell]:
        """Yield the cells of the outcome's rows that have come from tensors."""

    def add_models(self, outcome: Outcome) -> None:
        """Fill in the final models, their digests and their drift."""


class RunRecording:
    """The stretches of a run's tape and the observations between them, in order; make it before the run starts."""

    def __init__(self, run: TapedRun, tape: TapeBackend) -> None:
        self.tape = tape
        self._run = run
        self._script: list[TapeStretch | RecordedMark | RecordedEvaluation] = []
        self._cells: dict[DType, _Cells] = defaultdict(lambda: _Cells([], []))
        self._unplayed: list[tuple[Any, ...]] = []  # the evaluations of the current stretch keep their models alive
        tape.on_played = self._note_stretch
        run.evaluations.on_added = self._note_evaluation
        run.late_checks.on_checked = self._note_mark
        run.keep_rows()

    def _note_mark(self, mark: Value) -> None:
        self._script.append(RecordedMark(_relocate(mark, TapedValue.unowned)))

    def _note_evaluation(self, *arguments: Any) -> None:
        self._unplayed.append(_relocate(arguments, TapedValue.alias))

    def _note_stretch(self, stretch: TapeStretch) -> None:
        self._script.append(stretch)
        self._place_evaluations()

    def _place_evaluations(self) -> None:
        self._script += [RecordedEvaluation(_relocate(arguments, TapedValue.unowned)) for arguments in self._unplayed]
        self._unplayed = []

    def end(self, outcome: Outcome) -> None:
        """Note where the rows of the finished run have tensors; the run keeps those in the memory."""
        self.tape.play()
        self._place_evaluations()
        for row, name, value in self._run.recorded_cells(outcome):
            taped = value.on_tape() if type(value) is RowValue else value
            if type(taped) is TapedValue:
                cells = self._cells[taped.dtype]
                cells.places.append((row, name))
                cells.addresses.append(taped.reference & ADDRESS_MASK)

    def play(self, rate: float) -> Iterator[RecordedMark | RecordedEvaluation]:
        """Compute the run at a learning rate, and yield the observations with their new contents."""
        for entry in self._script:
            if isinstance(entry, TapeStretch):
                self.tape.play_stretch(entry, rate)
            elif isinstance(entry, RecordedMark):
                yield entry
            else:  # an evaluation may be deferred beyond the next stretch
                yield RecordedEvaluation(_relocate(entry.arguments, lambda value: Computed(value.numbers)))

    def add_values(self, outcome: Outcome) -> None:
        """After `play`, write the new numbers to the run's rows, and the new models to an outcome with those rows."""
        for dtype, (places, addresses) in self._cells.items():
            numbers = decode(self.tape.memory.on_host[addresses], dtype).tolist()
            for (row, name), number in zip(places, numbers, strict=True):
                row[name] = number
        self._run.add_models(outcome)


def _relocate(tree: PyTree, move: Callable[[TapedValue], Value]) -> Any:
    """Return a tree with other handles for the tensors that are in a tape's memory."""

    def relocate(leaf: Leaf) -> Leaf:
        if type(leaf) is RowValue:
            leaf = leaf.on_tape()
        if type(leaf) is StackedValue:
            return leaf.with_stack(relocate(leaf.stack))
        return move(leaf) if type(leaf) is TapedValue else leaf

    return jax.tree.map(relocate, tree)
