"""Refuse sites that have measured a column in different units, as far as its means and spreads show that."""

from __future__ import annotations

import itertools
import math
from collections.abc import Mapping
from typing import Final

from psgdsim.base.errors import SiteError, format_value
from psgdsim.data.tabular.moments import ColumnMoments

_USUAL_FACTORS: Final = (2.2046, 2.54, 3.2808, 4.184)
"""Pounds per kilogram, centimetres per inch, feet per metre, and joules per calorie."""

_LARGE_FACTOR: Final = 8.0
"""Populations rarely differ by this factor in both mean and spread; units of 10, 18 (glucose), 60 or 100 do."""

_HUGE_FACTOR: Final = 100.0
"""The same for skewed quantities, such as incomes, whose spread exceeds their mean."""

_MAX_SPREAD_ERROR: Final = 1.5
"""The factor by which two populations may differ in their spread, in the same unit."""

_MIN_GAP: Final = 1.5
"""Means that are this many times the sum of their standard deviations apart have hardly any values in common."""


def check_units(name: str, moments: Mapping[str, ColumnMoments]) -> None:
    """Raise `SiteError` if one site's values in a column are plainly another site's in other units."""
    varying = {site: own for site, own in moments.items() if own.count and own.variance}
    by_size = sorted(varying, key=lambda site: abs(varying[site].mean))
    # Among many sites, some pair would fit by chance; another unit leaves a gap between neighbours.
    for small, large in itertools.pairwise(by_size):
        if _is_multiple(varying[small], varying[large]) or _is_fahrenheit(varying[small], varying[large]):
            got = (f"{varying[site].mean:.3g} ± {varying[site].std:.2g} at site {site}" for site in (small, large))
            raise SiteError(
                f"data.sites: expected the same unit in {format_value(name)} at all sites; got {' and '.join(got)}: "
                f"convert it, or if the sites do differ, write `data.scales: {{{name!r}: [MEAN, STD]}}`"
            )


def _is_multiple(small: ColumnMoments, large: ColumnMoments) -> bool:
    if small.mean * large.mean <= 0:
        return False
    factor = large.mean / small.mean
    if not _has_spread(small, large, factor):
        return False
    relative_spread = small.std / abs(small.mean)
    if relative_spread > 1:
        return factor >= _HUGE_FACTOR and relative_spread < 5
    is_usual = any(math.isclose(factor, usual, rel_tol=0.08) for usual in _USUAL_FACTORS)
    return factor >= _LARGE_FACTOR or (is_usual and _are_apart(small, large))


def _is_fahrenheit(celsius: ColumnMoments, other: ColumnMoments) -> bool:
    fits = abs(1.8 * celsius.mean + 32 - other.mean) < other.std
    return fits and _has_spread(celsius, other, 1.8) and _are_apart(celsius, other)


def _has_spread(small: ColumnMoments, large: ColumnMoments, factor: float) -> bool:
    return 1 / _MAX_SPREAD_ERROR < large.std / small.std / factor < _MAX_SPREAD_ERROR


def _are_apart(first: ColumnMoments, second: ColumnMoments) -> bool:
    return abs(first.mean - second.mean) > _MIN_GAP * (first.std + second.std)
