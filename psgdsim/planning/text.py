"""A plan in at most 15 lines, and as a table."""

from __future__ import annotations

import math
from collections.abc import Iterator
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final

from psgdsim.report.compare.plans import ANSWER
from psgdsim.report.units import bytes_text, time_text

if TYPE_CHECKING:
    from psgdsim.planning.answer import Plan, Range

MAX_LINES: Final = 15
PLOTS: Final = ("plan.svg", "plan.pdf")


def lines(plan: Plan) -> list[str]:
    """Return the answer; what does not fit is only in `plan.txt`."""
    every = all_lines(plan)
    return every if len(every) <= MAX_LINES else [*every[: MAX_LINES - 2], f"more in {plan.folder / ANSWER}", every[-1]]


def all_lines(plan: Plan) -> list[str]:
    """Return the target, the winner of each range, the close calls, the notes and the files."""
    header = [plan.axis.key, "winner", "time", "sent", f"against {plan.baseline}"]
    table = _aligned([header, *(_row(plan, *pair) for pair in zip(plan.ranges, _spans(plan), strict=True))])
    files = ", ".join(name for name in ("winner.yaml", *PLOTS, "plan.csv") if (plan.folder / name).exists())
    return [f"target: {plan.target}", *table, *_close_calls(plan), *plan.notes, f"in {plan.folder}: {files}"]


def _spans(plan: Plan) -> list[str]:
    axis = plan.axis
    if not axis.numbers:
        return [", ".join(axis.values[i] for i in each.indices) for each in plan.ranges]
    ends = [axis.values[0], *map(axis.text, plan.crossovers), axis.values[-1]]
    return [" to ".join(dict.fromkeys(ends[i : i + 2])) for i in range(len(plan.ranges))]


def _row(plan: Plan, span: Range, where: str) -> list[str]:
    """Describe a range by its value in the middle."""
    if not span.method:
        return [where, "no method reaches the target", "", "", ""]
    index = span.indices[len(span.indices) // 2]
    point, baseline = (plan.points[index].get(each) for each in (span.method, plan.baseline))
    assert point is not None
    time, nbytes = fmean(point.times), fmean(point.nbytes)
    against = "which misses the target" if baseline is None else ""
    if baseline is not None and baseline is not point:
        against = (
            f"{_share(time, fmean(baseline.times))} of the time, {_share(nbytes, fmean(baseline.nbytes))} of the bytes"
        )
    at = f" at {plan.axis.values[index]}" if len(plan.axis.values) > 1 else ""
    return [where, point.name, time_text(time) + at, bytes_text(nbytes), against]


def _share(own: float, other: float) -> str:
    share = own / other if other else math.nan
    return f"1/{1 / share:.0f}" if 0 < share < 0.1 else f"{100 * share:.0f} %"


def _close_calls(plan: Plan) -> Iterator[str]:
    places: dict[tuple[str, ...], list[int]] = {}
    for index, points in enumerate(plan.points):
        if rivals := plan.rivals(index):
            places.setdefault((next(iter(points)), *rivals), []).append(index)
    for methods, indices in places.items():
        at = f" at {', '.join(plan.axis.values[i] for i in indices)}" if plan.axis.key else ""
        yield f"too close to call{at}: {', '.join(methods)}"


def _aligned(rows: list[list[str]]) -> list[str]:
    columns = [column for column in zip(*rows, strict=True) if any(column)]
    padded = [[cell.ljust(max(map(len, column))) for cell in column] for column in columns]
    return ["  ".join(row).rstrip() for row in zip(*padded, strict=True)]


def rows(plan: Plan) -> Iterator[dict[str, Any]]:
    """Yield the rows of `plan.csv`: one for each value of the setting, method and seed."""
    for index, points in enumerate(plan.points):
        for place, (method, point) in enumerate(points.items(), start=1):
            known = {**plan.axis.setting(index), "place": place, "method": method, "candidate": point.name}
            for seed, (time, nbytes) in enumerate(zip(point.times, point.nbytes, strict=True), start=1):
                yield {**known, "run": seed, "time_s": time, "nbytes": round(nbytes)}
