"""The two factors of a large model's time, in words: the known cost of a step, and the guessed number of steps."""

from __future__ import annotations

import math
from collections.abc import Iterator
from statistics import fmean
from typing import Any, Final

from psgdsim.base.units import time_text
from psgdsim.planning.large_models import scales_rank
from psgdsim.planning.standings import PlanStandings
from psgdsim.report.units import bytes_text

MAX_VALUES: Final = 5
"""The most values of the setting in the table; `plan.csv` has all."""


def table(plan: PlanStandings) -> list[list[str]]:
    """Return the steps, the cost per step and the break-even of each method's best candidate."""
    indices = [i for i in range(len(plan.points)) if plan.baseline in plan.points[i]]
    indices = indices[:: math.ceil(len(indices) / MAX_VALUES) or 1]
    rows: dict[tuple[str, str, tuple[int, ...]], list[int]] = {}  # the baseline's steps may differ along a row
    for index in indices:
        for method in plan.methods(index):
            point = plan.point(method, index)
            rows.setdefault((point.variant, method, point.steps), []).append(index)
    body = [
        [
            name,
            _steps_cell(plan, method, row_indices),
            _rounds_cell(plan, method, row_indices[0]),
            *(_cost_cell(plan, method, i) if i in row_indices else "" for i in indices),
        ]
        for (name, method, _), row_indices in rows.items()
    ]
    body.sort(key=lambda row: (not row[0].startswith(plan.baseline), row[0].lower()))
    head = ["candidate", "steps", "rounds trained", *(plan.axis.values[index] for index in indices)]
    return [head, *body] if indices else []


def table_caption(plan: PlanStandings) -> str:
    """Return the caption of `table`."""
    return (
        f"steps: guessed from small models, relative to those of {plan.baseline}; rounds: one step each without a "
        f"period; further columns: the simulated {plan.objective} of a step, and in brackets the relative steps at "
        "which the candidate breaks even"
    )


def _cost_cell(plan: PlanStandings, method: str, index: int) -> str:
    text = time_text if plan.objective == "time" else bytes_text
    even = "" if method == plan.baseline else f" ({plan.break_even(method, index):.3g})"
    return text(plan.point(method, index).per_step(plan.objective)) + even


def _steps_cell(plan: PlanStandings, method: str, indices: list[int]) -> str:
    if method == plan.baseline:
        return f"1 ({fmean(plan.point(method, indices[0]).steps):.0f} steps)"
    ends = [end for index in indices for end in plan.steps(method, index)]
    return _format_range(min(ends), max(ends))


def _rounds_cell(plan: PlanStandings, method: str, index: int) -> str:
    band = plan.point(method, index).band
    if band:
        return ", ".join(map(str, band.rounds))
    return "" if method == plan.baseline else "short run"


def _format_range(low: float, high: float) -> str:
    return f"{low:.2f} or more" if high == math.inf else " to ".join(dict.fromkeys([f"{low:.2f}", f"{high:.2f}"]))


def break_even_notes(plan: PlanStandings) -> Iterator[str]:
    """Yield the leader's break-evens against the baseline and undecided rivals, then compression ratios."""
    for index, points in enumerate(plan.points):
        first = next(iter(points), "")
        at = f"at {plan.axis.values[index]}, " if plan.axis.key else ""
        rivals = plan.undecided(index)[:1]
        if index == plan.own and plan.baseline in points and first != plan.baseline:
            rivals = [*dict.fromkeys([plan.baseline, *rivals])]
        for rival in rivals:
            pair = (rival, first) if first == plan.baseline else (first, rival)
            yield at + _break_even_sentence(plan, index, *pair)
    all_points = [point for points in (*plan.points, *plan.missed) for point in points.values()]
    named = {point.variant: point.compression for point in all_points}
    if ratios := [f"{name}: {pair[0]:.3g} and {pair[1]:.3g}" for name, pair in named.items() if pair]:
        how = " (ranks grow with the width)" if any(scales_rank(point.setting) for point in all_points) else ""
        yield f"compression of the small and the large model{how}: {'; '.join(ratios)}"


def _break_even_sentence(plan: PlanStandings, index: int, method: str, rival: str) -> str:
    (low, high), (rival_low, rival_high) = plan.steps(method, index), plan.steps(rival, index)
    return (
        f"{method} beats {rival} if it needs fewer than {plan.break_even(method, index, rival):.3g} times its steps; "
        f"the small models needed {_format_range(low / rival_high, high / rival_low)} times"
    )


def extra_csv_columns(plan: PlanStandings, method: str, index: int) -> dict[str, Any]:
    """Return the further columns of `plan.csv`."""
    has_baseline = plan.baseline in plan.points[index]
    low, high = plan.steps(method, index) if has_baseline else (None, None)
    return {
        "steps_of_wider": plan.points[index][method].wider,
        "break_even": plan.break_even(method, index) if has_baseline else None,
        "steps_ratio_low": low,
        "steps_ratio_high": high,
        "estimated_time_s": plan.cost(plan.points[index][method], index, "time"),
    }
