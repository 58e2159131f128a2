"""Compute-time models of your own.

The public import path; the code is in `psgdsim.core.compute_times`.
"""

from psgdsim.core.compute_times.base import ComputeTime, proportional, register_compute_time

__all__ = ["ComputeTime", "proportional", "register_compute_time"]
