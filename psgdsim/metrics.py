"""Metrics of your own, for `evaluate.metrics`.

The public import path; the code is in `psgdsim.core.metrics`.
"""

from psgdsim.core.metrics.base import Metric, ModelView, register_metric

__all__ = ["Metric", "ModelView", "register_metric"]
