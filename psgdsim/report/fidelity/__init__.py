"""Fidelity: simulated times compared with measured times.

`probe` and `link_probe` measure machines, and `calibration` turns the measurements into scenario keys; `job` fits
such keys to a job's step times. `pairs` compares a scenario in both modes, `curves` a sweep, and `published`
simulates measurements from other projects. Read `pairs` first.
"""

from psgdsim.report.fidelity.job import FittedRow, StepFit, fit_steps
from psgdsim.report.fidelity.measurement import Measurement, Outcome
from psgdsim.report.fidelity.published import published, simulate

__all__ = ["FittedRow", "Measurement", "Outcome", "StepFit", "fit_steps", "published", "simulate"]
