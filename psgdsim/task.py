"""What is trained: model, data, optimizer and codec, bound into the kernels that a program runs.

The public import path; the code is in `psgdsim.core.task`.
"""

from psgdsim.core.task import Task, TrainState

__all__ = ["Task", "TrainState"]
