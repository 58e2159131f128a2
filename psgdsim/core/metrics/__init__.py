"""Metrics: the values that an evaluation reports besides loss and accuracy.

Begin with `base`; `standard` has the built-in metrics, and `workers` the evaluation per worker.
"""

from psgdsim.core.metrics import standard  # noqa: F401 - registers the built-in metrics
