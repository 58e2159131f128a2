"""Quantities with units. YAML always states the unit; internally they are plain floats in base units.

The public import path; the code is in `psgdsim.base.units`.
"""

from psgdsim.base.units import Bandwidth, Duration, FlopRate, Size, Throughput

__all__ = ["Bandwidth", "Duration", "FlopRate", "Size", "Throughput"]
