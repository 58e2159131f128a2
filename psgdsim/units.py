"""Quantities with units. YAML always states the unit; internally they are plain floats in base units.

The public import path; the code is in `psgdsim.base.units`.
"""

from psgdsim.base.units import (
    BANDWIDTH,
    FLOP_RATE,
    ROUNDING,
    SIZE,
    THROUGHPUT,
    TIME,
    Bandwidth,
    Dimension,
    Duration,
    FlopRate,
    Size,
    Throughput,
    horizon,
    since,
)

__all__ = [
    "BANDWIDTH",
    "FLOP_RATE",
    "ROUNDING",
    "SIZE",
    "THROUGHPUT",
    "TIME",
    "Bandwidth",
    "Dimension",
    "Duration",
    "FlopRate",
    "Size",
    "Throughput",
    "horizon",
    "since",
]
