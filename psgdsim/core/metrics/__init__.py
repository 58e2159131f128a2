"""Metrics: the values that an evaluation reports besides loss and accuracy.

A scenario names its metrics, and factories such as those in `standard` build a `Metric` for each. The evaluator
passes the model's outputs to `measures`, which scores them and fills the evaluation's row. `workers` divides the test
samples among the workers and summarizes their scores. Read `base` first.
"""

from psgdsim.core.metrics import standard  # noqa: F401 - registers the built-in metrics
