"""Least squares of relative errors, with few simulations.

A step's time is nearly piecewise linear in the unknowns. So each row is replaced by a tangent plane, the linear problem
is solved, and only rows whose plane then misses the simulation get a new plane (Gauss-Newton with reused Jacobians).
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

import numpy as np

from psgdsim.report.fidelity.job.timing import Values
from psgdsim.report.fidelity.job.unknowns import FitParameter
from psgdsim.sim.network.max_min import Floats

MAX_ITERATIONS: Final = 8
TOLERANCE: Final = 2e-3
"""The relative distance within which a plane counts as the simulation."""

MIN_SINGULAR_VALUE: Final = 1e-4
"""The smallest singular value of the normalised slopes with which rows tell the unknowns apart."""


class StepTimeSolver:
    """Fits the unknowns of `start` to measured times [s] by number of workers; each fit begins at the first result."""

    def __init__(self, time: Callable[[int, Values], float], start: Values) -> None:
        self._time, self._unknowns = time, list(start)
        self._start: Floats = np.array(list(start.values()))
        self._planes: dict[int, tuple[Floats, float]] = {}
        self._has_result = False

    def solve(self, rows: Mapping[int, float], *, is_unique: bool = True) -> Values | None:
        """Return the best-fitting values; None if rows are too few or, with `is_unique`, the fit is ambiguous."""
        if len(rows) < len(self._unknowns):
            return None
        at, measured = self._start, np.array(list(rows.values()))
        planes = {workers: self._planes.get(workers) or self._linearise_row(workers, at) for workers in rows}
        for _ in range(MAX_ITERATIONS):
            slopes, offsets = (np.array(column) for column in zip(*planes.values(), strict=True))
            aim = _solve_linear(slopes / measured[:, None], 1 - offsets / measured, at, self._unknowns)
            if np.allclose(slopes @ aim + offsets, self._simulate_rows(rows, aim), rtol=TOLERANCE, atol=0):
                at = aim
                break
            loss = self._squared_error(rows, at)
            better = next(
                (point for point in self._line_search(rows, at, aim) if self._squared_error(rows, point) < 0.99 * loss),
                None,
            )
            if better is None:
                break
            at, is_met = better, np.isclose(slopes @ better + offsets, self._simulate_rows(rows, better), TOLERANCE, 0)
            planes |= {workers: self._linearise_row(workers, at) for workers in itertools.compress(rows, ~is_met)}
        if not self._has_result:
            self._start, self._planes, self._has_result = at, planes, True
        is_open = is_unique and not _are_independent(np.array([slope for slope, _ in planes.values()]))
        return None if is_open else self._values_by_unknown(at)

    def estimate_error_with(self, rows: Mapping[int, float], further: FitParameter) -> float:
        """Estimate the mean error with one more unknown, near the first result; infinite if a bound is hit."""
        values, step = self._values_by_unknown(self._start), 0.02 * max(further.start, further.small)
        at, measured = np.append(self._start, further.start), np.array(list(rows.values()))
        times = self._simulate_rows(rows, self._start)
        rises = np.array([self._time(workers, {**values, further: further.start + step}) for workers in rows]) - times
        slopes = np.column_stack([[self._planes[workers][0] for workers in rows], rises / step])
        matrix, target = slopes / measured[:, None], 1 - (times - slopes @ at) / measured
        aim = _solve_linear(matrix, target, at, unknowns := [*self._unknowns, further])
        is_at_bound = any(unknown.is_at_bound(value) for unknown, value in zip(unknowns, aim.tolist(), strict=True))
        return math.inf if is_at_bound else float(abs(matrix @ aim - target).mean())

    def _line_search(self, rows: Mapping[int, float], at: Floats, aim: Floats) -> Iterator[Floats]:
        """Yield ever shorter steps towards an aim beyond a kink, as where overlap begins to hide the exchange."""
        for share in (1, 1 / 4, 1 / 16):
            point = at + share * (aim - at)
            ratios = self._simulate_rows(rows, point) / list(rows.values())
            # Scaling all unknowns scales the step almost alike, on either side of a kink.
            scaled = np.maximum(
                point * ratios.sum() / (ratios @ ratios), [unknown.lower_bound for unknown in self._unknowns]
            )
            yield min(point, scaled, key=lambda trial: self._squared_error(rows, trial))

    def _simulate_rows(self, rows: Mapping[int, float], at: Floats) -> Floats:
        return np.array([self._simulate_row(workers, at) for workers in rows])

    def _squared_error(self, rows: Mapping[int, float], at: Floats) -> float:
        return float(np.square(self._simulate_rows(rows, at) / list(rows.values()) - 1).sum())

    def _values_by_unknown(self, at: Floats) -> Values:
        return dict(zip(self._unknowns, at.tolist(), strict=True))

    def _simulate_row(self, workers: int, at: Floats) -> float:
        return self._time(workers, self._values_by_unknown(at))

    def _linearise_row(self, workers: int, at: Floats) -> tuple[Floats, float]:
        steps = 0.02 * np.maximum(at, [unknown.small for unknown in self._unknowns])
        time = self._simulate_row(workers, at)
        rises = np.array([self._simulate_row(workers, at + step) - time for step in np.diag(steps)])
        slopes = np.where(abs(rises) > 1e-12 * time, rises / steps, 0.0)
        return slopes, float(time - slopes @ at)


def _solve_linear(matrix: Floats, target: Floats, near: Floats, unknowns: Sequence[FitParameter]) -> Floats:
    """Solve a linear problem with lower bounds, by fixing each subset of unknowns at the bounds in turn."""
    lowest = np.array([unknown.lower_bound for unknown in unknowns])
    normalised, norms = _normalise_columns(matrix)
    candidates = []
    for is_free in map(np.array, itertools.product((True, False), repeat=len(near))):
        at = np.where(is_free, near, lowest)
        change = np.linalg.lstsq(normalised * is_free, target - matrix @ at, rcond=MIN_SINGULAR_VALUE / 10)[0]
        candidates.append(at + is_free * change / norms)
    allowed: list[Floats] = [at for at in candidates if (at >= lowest).all()]
    return min(allowed, key=lambda at: round(float(np.square(matrix @ at - target).sum()), 12))


def _normalise_columns(matrix: Floats) -> tuple[Floats, Floats]:
    norms = np.linalg.norm(matrix, axis=0)
    norms = np.where(norms > 0, norms, 1.0)
    return matrix / norms, norms


def _are_independent(slopes: Floats) -> bool:
    return bool(np.linalg.svd(_normalise_columns(slopes)[0], compute_uv=False).min() > MIN_SINGULAR_VALUE)
