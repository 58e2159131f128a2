"""Metrics: the values that an evaluation reports besides loss and accuracy.

A scenario names the metrics, and factories (see `standard`) build a `Metric` for each. The evaluator
passes the model's outputs to `measures`, which computes the scores and fills the evaluation's row. `workers` divides
the test samples among the workers and summarizes the per-worker scores. Read `base` first.
"""

from psgdsim.core.metrics import standard  # noqa: F401 - registers the built-in metrics
