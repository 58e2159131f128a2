"""The means and variances by which a table's columns are standardized."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from psgdsim.base.lazy import np
from psgdsim.data.rare_words import MIN_SAMPLES
from psgdsim.data.streams import row_chunks

_MAX_ESTIMATE_ROWS: Final = 2**13
"""The most rows that a first estimate of the means takes."""

_NUM_FIRST_ROWS: Final = 2048


class ColumnMoments(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The known values of a column in the training rows.

    Attributes:
        count: the number of values; None if the scenario gives the scale.
        mean: their mean.
        variance: their variance.
        is_dwarfed: whether the values vary very little, and a thousand times more in the test rows.
    """

    count: int | None
    mean: float
    variance: float
    is_dwarfed: bool = False

    @classmethod
    def merge(cls, parts: Sequence[ColumnMoments]) -> ColumnMoments:
        """Return the moments of the pooled values.

        Source: Chan, Golub and LeVeque, "Updating Formulae and a Pairwise Algorithm for Computing Sample Variances",
        COMPSTAT 1982.

        Example:
            >>> ColumnMoments.merge([ColumnMoments(1, 0.0, 0.0), ColumnMoments(3, 4.0, 0.0)])
            ColumnMoments(count=4, mean=3.0, variance=3.0, is_dwarfed=False)
        """
        counted = [(part.count, part) for part in parts if part.count]
        if len(counted) < 2:
            return counted[0][1] if counted else parts[0]
        count, base = sum(num for num, _ in counted), counted[0][1].mean  # equal means must give exactly that mean
        mean = base + math.fsum(num * (part.mean - base) for num, part in counted) / count
        variance = math.fsum(num * (part.variance + (part.mean - mean) ** 2) for num, part in counted) / count
        return cls(count, mean, variance, any(part.is_dwarfed for part in parts))

    @property
    def std(self) -> float:
        """The standard deviation, or 1 instead of 0."""
        return math.sqrt(self.variance) or 1.0

    @property
    def spread(self) -> float:
        """The divisor of an input: `std`, or 1 for a column that is constant in training but for rounding errors."""
        is_rounding = self.std < 1e-14 * abs(self.mean) or (self.is_dwarfed and _is_small(self.std, self.mean))
        return 1.0 if is_rounding and self.count is not None else self.std


NO_VALUES: Final = ColumnMoments(0, 0.0, 0.0)


def without_rare_values(
    moments: ColumnMoments, cells: np.ndarray, rows: np.ndarray, groups: np.ndarray | None
) -> ColumnMoments:
    """Return the moments of a column's `rows` that may leave a site; the rows of one of the `groups` count once.

    The moments of few values give these values away. So do those of a column that is constant but for a few values,
    unless all are 0 or 1; such a column is sent as the constant.
    """
    first_rows = rows[:_NUM_FIRST_ROWS]
    if groups is not None:
        first_rows = first_rows[np.unique(groups[:_NUM_FIRST_ROWS], return_index=True)[1]]
    if len(np.unique(cells[first_rows])) > MIN_SAMPLES + 3:  # the quick answer; 3 may be NaN or infinite
        return moments
    values = cells[rows]
    is_known = np.isfinite(values)

    def are_many(chosen: np.ndarray) -> bool:
        return bool((np.count_nonzero(chosen) if groups is None else len(np.unique(groups[chosen]))) >= MIN_SAMPLES)

    if not are_many(is_known):
        return NO_VALUES
    usual = float(np.median(values[is_known]))
    if are_many(is_known & (values != usual)) or np.isin(values[is_known], (0, 1)).all():
        return moments
    return ColumnMoments(moments.count, usual, 0.0) if are_many(values == usual) else NO_VALUES


def _is_small(std: Any, mean: Any) -> Any:
    return std < 2e-7 * abs(mean) + 1e-12


def scaling_moments(matrix: np.ndarray, train: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return the fields of each column's `ColumnMoments` as arrays of float64."""
    count, mean, variance = column_moments(matrix, train)
    std = _std(variance)
    # Errors of float32, or around 0, look like the small steps of a clock; but other rows then dwarf them.
    is_dwarfed = np.asarray(_is_small(std, mean))
    if is_dwarfed.any():
        is_dwarfed &= std < 1e-3 * _std(column_moments(matrix, np.arange(len(matrix)))[2])
    return count, mean, variance, is_dwarfed.astype(float)


def _std(variance: np.ndarray) -> np.ndarray:
    return np.sqrt(np.where(variance > 0, variance, 1.0))


def column_moments(matrix: np.ndarray, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return each column's count, mean and variance over `rows`, skipping missing cells."""
    # Sums around a first estimate of the mean, for squares of dates would lose their differences.
    zeros = np.zeros(matrix.shape[1])
    counts, sums, _ = _centred_sums(matrix, rows[:: 1 + len(rows) // _MAX_ESTIMATE_ROWS], zeros)
    if not counts.all():
        counts, sums, _ = _centred_sums(matrix, rows, zeros)
    estimate = sums / np.maximum(counts, 1)
    counts, *powers = _centred_sums(matrix, rows, estimate)
    shift, square = powers / np.maximum(counts, 1)
    return counts, estimate + shift, np.where(square > shift**2, square - shift**2, 0.0)


def _centred_sums(matrix: np.ndarray, rows: np.ndarray, centre: np.ndarray) -> np.ndarray:
    """Return per column the count of known values, and the sums of offsets and squared offsets from `centre`."""
    sums = np.zeros((3, len(centre)))
    for chunk in row_chunks(len(rows), centre.nbytes):
        offsets = matrix[rows[chunk]]
        offsets -= centre
        counts = np.full(len(centre), len(offsets))
        if not (is_known := np.isfinite(offsets)).all():
            offsets[~is_known], counts = 0.0, is_known.sum(0)
        sums += [counts, offsets.sum(0), np.square(offsets, out=offsets).sum(0)]
    return sums
