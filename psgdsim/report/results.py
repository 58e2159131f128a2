"""The public result classes, and the public functions that return results.

The lower layers work with plain data: `StoredRun`, `StoredSweep` and `RankedTable`. The subclasses here add printing,
plots and explanations, so that running a scenario does not depend on the analysis code.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator
from dataclasses import fields
from functools import cached_property, wraps
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar

from psgdsim.base.errors import Interrupted
from psgdsim.base.output.display import DisplayableResult, DisplayBlock, as_lines
from psgdsim.base.output.terminal import TextLayout
from psgdsim.report import views
from psgdsim.report.attributes import missing_attribute
from psgdsim.report.compare import formats, table
from psgdsim.report.compare.grid import ComparisonGrid
from psgdsim.report.explain import Explanation, explain
from psgdsim.report.plots.dispatch import plot
from psgdsim.runs import results, sweeps
from psgdsim.runs.resume import resume as resume_run
from psgdsim.runs.run import run as run_scenario
from psgdsim.scenario.keywords import explains_keywords

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result", bound=DisplayableResult)
_PlainResult = results.StoredRun | sweeps.StoredSweep | table.RankedTable


class RunResult(results.StoredRun, DisplayableResult):
    """The results of a run, which are partial if the run is still running or was killed.

    Tables are read from the run folder on first use. A table that does not exist raises a `PsgdsimError`. The run
    prints as its summary, and can be passed in place of a folder.

    Attributes:
        folder: the run folder.
        summary: the content of `summary.json`. Of a run whose `status` is `running` or `killed`, some keys are missing.
        error: the error that ended the run, if this result comes directly from `run`.
    """

    def plot(self, kind: str | None = None, **options: Any) -> Axes:
        """Draw the run, by default the test accuracy or loss over time; see `psgdsim.plot` for the options."""
        return plot(self, kind=kind, **options)

    def explain(self) -> Explanation:
        """Find the run's bottlenecks, as `psgdsim.explain` does."""
        return explain(self)

    def _display_blocks(self) -> Iterable[DisplayBlock]:
        return views.run_blocks(self)

    if not TYPE_CHECKING:  # a type checker would accept every attribute

        def __getattr__(self, name: str) -> NoReturn:
            summary = vars(self).get("summary", {})
            values = {key: f".summary[{key!r}]" for key in summary}
            finals = {key: f".summary['final'][{key!r}]" for key in summary.get("final") or ()}
            raise missing_attribute(self, name, {"metrics": ".evals"} | finals | values)


class SweepResult(sweeps.StoredSweep, DisplayableResult):
    """The results of a sweep: prints as a table, iterates over `runs`, and is accepted as a folder.

    The result keeps a snapshot of the table, whatever later sweeps add to the folder.

    Attributes:
        folder: the sweep's folder.
        refused: the invalid combinations, which were skipped.
    """

    def __iter__(self) -> Iterator[RunResult]:
        return iter(self.runs)

    def __getitem__(self, index: int) -> RunResult:
        return self.runs[index]

    def __len__(self) -> int:
        return len(self.runs)

    @cached_property
    def runs(self) -> list[RunResult]:
        """The runs that completed, in the order of the table."""
        return [_to_public_result(RunResult, stored_run) for stored_run in super().runs]

    def plot(self, kind: str | None = None, **options: Any) -> Axes:
        """Draw the runs, such as with `plot("speedup")`; see `psgdsim.plot` for the options."""
        return plot(self, kind=kind, **options)

    def _display_blocks(self) -> Iterable[DisplayBlock]:
        return views.sweep_blocks(self)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            columns = () if name.startswith("_") else self.table
            raise missing_attribute(self, name, {column: f".table[{column!r}]" for column in columns})


class Comparison(table.RankedTable, DisplayableResult):
    """A ranking, best row first: prints like `psgdsim compare`, and is accepted as the compared folders.

    Attributes:
        rows: one row per setting.
        by: the measure that orders the rows.
        remarks: warnings that the comparison may be unfair, one line each.
        unfinished: for each row, how many more runs of that setting failed or have not ended.
        within: the keys for each of whose values the rows are ranked separately.
        behind: for each row, whether the seeds show that the row is worse than the top row of the same ranking.
        metric: the metric that ranks the rows.
        metrics_of: `the small model` if the metrics are not from the model that was timed; else empty.
        unresolved: for each row, whether evaluations are too rare to rank the row against the top row of the same
            ranking.
        sources: the runs and sweeps that were compared.
        options: the `target`, `metric`, `best_of` and `by` arguments, which plots and reports reuse.
        scenarios: each row's scenario name.
        tuned: the keys of `best_of`.
        untuned: like `unresolved`, for a row that makes another number of updates at the same learning rate.
        untimed: for each row, whether it is ranked by the times of an emulation that fell behind.
        at: the budget at which the rows are scored, such as `1 s`; empty for the final models.
        budget: the `at` argument, which plots and reports reuse.
    """

    def text(self, page: TextLayout) -> str:
        """Return the table and the notes as text for a terminal or a file."""
        return "\n".join([formats.as_table(self, page=page), *as_lines(self.notes(), page)])

    def grid(self, measure: str | None = None) -> ComparisonGrid:
        """Return a measure, by default the one that ranks, with a row per method and a column per value of `by`.

        Args:
            measure: a column of `to_pandas`, such as `test accuracy`.
        """
        return ComparisonGrid(self, measure or self.by)

    def to_latex(self, *, wide: bool = False) -> str:
        """Return the ranking as a `tabular` for booktabs, with aligned decimals; with `wide`, all measures."""
        return formats.as_table(self, "latex", is_wide=wide)

    def plot(self, kind: str | None = None, **options: Any) -> Axes:
        """Draw the runs, by default the time to the comparison's target; see `psgdsim.plot` for the options."""
        return plot(self, kind=kind, **options)

    def _display_blocks(self) -> Iterable[DisplayBlock]:
        return formats.as_blocks(self)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            measures = () if name.startswith("_") else self.rows[0].measures
            columns = {measure: f".to_pandas()[{measure!r}]" for measure in measures}
            raise missing_attribute(self, name, {"best": ".rows[0]", "to_csv": ".to_pandas().to_csv()", **columns})


def _to_public_result(result_class: type[_Result], plain: _PlainResult) -> _Result:
    """Return a plain result as an instance of its public subclass."""
    if isinstance(plain, result_class):
        return plain
    result = object.__new__(result_class)  # the constructor would read a sweep's table again, which may have changed
    vars(result).update({field.name: getattr(plain, field.name) for field in fields(plain)})
    return result


def _with_public_result(
    result_class: type[_Result], function: Callable[_Arguments, _PlainResult]
) -> Callable[_Arguments, _Result]:
    """Return a function with the same arguments and docstring, whose result has a public class."""

    @wraps(function)
    def public(*arguments: _Arguments.args, **keywords: _Arguments.kwargs) -> _Result:
        try:
            return _to_public_result(result_class, function(*arguments, **keywords))
        except Interrupted as interruption:
            if interruption.run is not None:
                interruption.run = _to_public_result(RunResult, interruption.run)
            raise

    public.__module__ = __name__  # a process pool finds a function by its module and name
    public.__annotations__ = function.__annotations__ | {"return": result_class}
    vars(public)["__signature__"] = inspect.signature(function).replace(return_annotation=result_class.__name__)
    return explains_keywords(public)


run = _with_public_result(RunResult, run_scenario)
resume = _with_public_result(RunResult, resume_run)
load_run = _with_public_result(RunResult, results.load_run)
sweep = _with_public_result(SweepResult, sweeps.sweep)
load_sweep = _with_public_result(SweepResult, sweeps.load_sweep)
compare = _with_public_result(Comparison, table.compare)
