"""Optimizers and learning-rate schedules of your own.

The public import path; the code is in `psgdsim.core.optimizers`.
"""

from psgdsim.core.optimizers.arrays import Arrays, PerArray
from psgdsim.core.optimizers.base import LearningRateSchedule, Optimizer, register_optimizer, register_schedule

__all__ = ["Arrays", "LearningRateSchedule", "Optimizer", "PerArray", "register_optimizer", "register_schedule"]
