"""A plan in words, and as a table."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterator
from statistics import fmean
from typing import Any, Final

from psgdsim.base.output.display import DisplayBlock, TextTable, as_lines
from psgdsim.base.output.text_tables import StyledText
from psgdsim.base.units import time_text
from psgdsim.planning import factors
from psgdsim.planning.standings import PlanStandings
from psgdsim.report.compare.plans import ANSWER_FILE
from psgdsim.report.units import bytes_text

DETAIL_CODE: Final = "plan-detail"

MAX_CLOSE_CALLS: Final = 4
"""The most lines for close calls in a printed answer."""

PLOT_FILES: Final = ("plan.svg", "plan.pdf")


def brief_blocks(plan: PlanStandings) -> list[DisplayBlock]:
    """Return the answer and what qualifies it. How the plan worked, and other values' libraries, are in `plan.txt`."""
    notes = [note for note in plan.notes if getattr(note, "code", "") != DETAIL_CODE]
    close = list(_close_calls(plan))
    if len(close) > MAX_CLOSE_CALLS:
        close[MAX_CLOSE_CALLS - 1 :] = [f"{len(close) - MAX_CLOSE_CALLS + 1} more close calls are in {ANSWER_FILE}"]
    details = [*close, *_library_lines(plan, only=plan.own), *_band_blocks(plan), *notes]
    return [*_answer_blocks(plan), *details, _files_line(plan)]


def all_lines(plan: PlanStandings) -> list[str]:
    """Return the whole answer as text."""
    return as_lines(blocks(plan))


def blocks(plan: PlanStandings) -> list[DisplayBlock]:
    """Return the target, the winner of each range, the close calls, the notes and the files."""
    return [*_answer_blocks(plan), *_detail_blocks(plan), _files_line(plan)]


def _answer_blocks(plan: PlanStandings) -> Iterator[DisplayBlock]:
    """Yield the target, a table of the winners, and a table of the winners' costs."""
    spans = _winner_spans(plan)
    yield f"target: {plan.target}"
    winners = [[where, _winner_cell(plan, span[0])] for span, where in spans.items()]
    yield TextTable([plan.axis.key, "winner"], winners) if plan.axis.key else TextTable((), [["winner", winners[0][1]]])
    # A range is described by the scenario's own value, or else by the one in its middle.
    indices = [plan.own if plan.own in span else span[len(span) // 2] for span in spans]
    if rows := [_cost_row(plan, index) for index in indices if _is_decided(plan, index)]:
        at = plan.axis.key if len(plan.axis.values) > 1 else ""
        against = f"against {plan.baseline}" if any(row[-1] for row in rows) else ""
        yield from ("", TextTable([at, "winner's time", "sent", against], rows))
    yield ""


def _detail_blocks(plan: PlanStandings) -> Iterator[DisplayBlock]:
    yield from _close_calls(plan)
    yield from _library_lines(plan)
    yield from _band_blocks(plan)
    yield from plan.notes


def _band_blocks(plan: PlanStandings) -> Iterator[DisplayBlock]:
    if plan.is_timed and (cells := factors.table(plan)):
        yield from ("", factors.table_caption(plan))
        yield TextTable(cells[0], cells[1:])
        yield from ("", *factors.break_even_notes(plan))


def _files_line(plan: PlanStandings) -> str:
    files = ", ".join(name for name in ("winner.yaml", *PLOT_FILES, "plan.csv") if (plan.folder / name).exists())
    return f"in {plan.folder}: {ANSWER_FILE} with all notes, {files}"


def long_name(name: str) -> str:
    """Return the name of a candidate for readers; files and attributes keep the short one.

    Example:
        >>> long_name("DiLoCo, period 8, rate 0.03, outer rate 0.4")
        'DiLoCo, period 8, learning rate 0.03, outer learning rate 0.4'
    """
    return re.sub(r"(?<=, )((?:outer |server )?)rate (?=\d)", r"\1learning rate ", name)


def _is_decided(plan: PlanStandings, index: int) -> bool:
    return bool(plan.points[index]) and not plan.undecided(index)


def _winner_cell(plan: PlanStandings, index: int) -> str:
    return StyledText(long_name(_winner_text(plan, index)), "good" if _is_decided(plan, index) else None)


def winner_lines(plan: PlanStandings) -> list[str]:
    """Return each range with its winner."""
    return [
        ": ".join(filter(None, [where, _winner_text(plan, span[0])])) for span, where in _winner_spans(plan).items()
    ]


def _winner_text(plan: PlanStandings, index: int) -> str:
    if not plan.points[index]:
        return "no method reaches the target"
    method, point = next(iter(plan.points[index].items()))
    rivals = plan.undecided(index)
    if not rivals:
        return point.name
    more = " or more" if len(rivals) > 2 else ""
    return f"undecided: {' or '.join([method, *rivals[:2]])}{more}"


def _winner_spans(plan: PlanStandings) -> dict[range, str]:
    """Return the indices of each range with one winning candidate, and the range's ends in words."""
    axis, indices = plan.axis, range(len(plan.points))
    groups = ([*same] for _, same in itertools.groupby(indices, lambda index: _winner_text(plan, index)))
    spans = [range(same[0], same[-1] + 1) for same in groups]
    if not axis.numbers:
        return {span: ", ".join(axis.values[i] for i in span) for span in spans}
    meet = {span.start: axis.text(number) for span in spans[1:] if (number := plan.crossover(span.start))}
    ends = ((meet.get(span.start, axis.values[span[0]]), meet.get(span.stop, axis.values[span[-1]])) for span in spans)
    return {span: " to ".join(dict.fromkeys(pair)) for span, pair in zip(spans, ends, strict=True)}


def _cost_row(plan: PlanStandings, index: int) -> list[str]:
    """Return a table row: the axis value, the winner's time and bytes, and both relative to the baseline."""
    point, baseline = next(iter(plan.points[index].values())), plan.points[index].get(plan.baseline)
    # A cost is never quite 0, so that it can divide.
    time = round(plan.cost(point, index, "time"), 15)
    nbytes = round(plan.cost(point, index, "bytes"))
    against = f"{plan.baseline} misses the target" if baseline is None else ""
    if baseline is not None and baseline is not point:
        against = (
            f"{_format_share(time, fmean(baseline.times))} of the time, "
            f"{_format_share(nbytes, fmean(baseline.nbytes))} of the bytes"
        )
    at = plan.axis.values[index] if len(plan.axis.values) > 1 else ""
    return [at, time_text(time), bytes_text(nbytes), against]


def _format_share(cost: float, other: float) -> str:
    share = cost / other if other else math.nan
    return f"1/{1 / share:.0f}" if 0 < share < 0.1 else f"{100 * share:.0f} %"


def _library_lines(plan: PlanStandings, only: int | None = None) -> Iterator[str]:
    """Yield the best candidate that a library ships, for each range in which that is the same, or `only`'s range."""

    def name(index: int) -> str:
        point = plan.shipped(index)
        return f"{point.variant} ({point.library})" if point else "none reaches the target"

    for best, same in itertools.groupby((i for i, points in enumerate(plan.points) if points), name):
        indices = [*same]
        if only is not None and only not in indices:
            continue
        where = plan.axis.at(indices)
        if plan.axis.numbers and len(indices) > 2:
            where = f" from {plan.axis.values[indices[0]]} to {plan.axis.values[indices[-1]]}"
        yield f"best library method{where}: {best}{_library_gap_text(plan, indices)}"


def _library_gap_text(plan: PlanStandings, indices: list[int]) -> str:
    points = {i: point for i in indices if (point := plan.shipped(i))}
    ratios = [plan.library_cost(point, i) / plan.mean(next(iter(plan.points[i])), i) for i, point in points.items()]
    if max(ratios, default=1) == 1:
        return ""
    span = " to ".join(dict.fromkeys(f"{ratio:.3g}" for ratio in (min(ratios), max(ratios))))
    algorithm = " or ".join(sorted({point.library_algorithm for point in points.values()} - {""}))
    how = f" using the library's algorithm ({algorithm})" if algorithm else ""
    return f", with {span} times the winner's {plan.objective}{how}"


def _close_calls(plan: PlanStandings) -> Iterator[str]:
    places: dict[tuple[str, ...], list[int]] = {}
    for index, points in enumerate(plan.points):
        if (rivals := plan.rivals(index)) and not plan.undecided(index):
            places.setdefault((next(iter(points)), *rivals), []).append(index)
    for methods, indices in places.items():
        yield f"too close to call{plan.axis.at(indices)}: {', '.join(methods)}"


def rows(plan: PlanStandings) -> Iterator[dict[str, Any]]:
    """Yield the rows of `plan.csv`: one for each value of the setting, method and seed."""
    for index, points in enumerate(plan.points):
        for place, (method, point) in enumerate(points.items(), start=1):
            common = {**plan.axis.setting(index), "place": place, "method": method, "candidate": point.name}
            factor = point.library_factor if point.library else None
            details = {"algorithm": point.algorithm, "library": point.library, "library_factor": factor}
            runs = zip(point.times, point.nbytes, point.steps, point.folders, strict=True)
            for seed, (time, nbytes, steps, folder) in enumerate(runs, start=1):
                result = {"run": seed, "time_s": time, "nbytes": round(nbytes), "steps": steps, "folder": folder.name}
                yield (
                    common
                    | result
                    | (factors.extra_csv_columns(plan, method, index) if plan.is_timed else {})
                    | details
                )
