"""The result of a fit to step times, printable as a file for scenarios to include."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from psgdsim.base.output.display import TextTable
from psgdsim.scenario.yaml.writer import write_flow


class FittedRow(NamedTuple):
    """The time of a step with one number of workers.

    Args:
        workers: the number of workers.
        measured: as given; the median of repeated rows [s].
        fitted: simulated with the fitted settings [s].
        left_out: simulated with settings fitted to the other rows [s]; None if that fit is not unique.
    """

    workers: int
    measured: float
    fitted: float
    left_out: float | None

    @property
    def error(self) -> float:
        """The relative error of `fitted`: positive if the simulation is too slow."""
        return self.fitted / self.measured - 1

    @property
    def left_out_error(self) -> float | None:
        """The relative error of `left_out`."""
        return None if self.left_out is None else self.left_out / self.measured - 1


@dataclass(frozen=True)
class StepFit:
    """Settings fitted to step times; `str()` gives the file for scenarios to include.

    Attributes:
        name: the scenario's name.
        settings: the top-level keys of the scenario that the fit changes, with their whole values.
        rows: the fitted rows, in ascending order of workers.
        notes: notes on the fitted quantities, the assumptions, and the quantities that the rows cannot determine.
    """

    name: str
    settings: Mapping[str, Any]
    rows: Sequence[FittedRow]
    notes: Sequence[str]

    def __str__(self) -> str:
        head = ("workers", "measured", "fitted", "error", "error if left out")
        table = TextTable(head, [_row_cells(row) for row in self.rows], right=range(len(head)))
        comments = [f"Scenario {self.name}, fitted to measured step times.", *table.lines(), *self.notes]
        keys = (f"{key}: {write_flow(value)}" for key, value in self.settings.items())
        return "\n".join([*(f"# {line}" for line in comments), "", *keys, ""])


def _row_cells(row: FittedRow) -> tuple[str, ...]:
    left_out = "-" if row.left_out_error is None else f"{row.left_out_error:+z.1%}"
    return str(row.workers), f"{row.measured:#.4g} s", f"{row.fitted:#.4g} s", f"{row.error:+z.1%}", left_out
