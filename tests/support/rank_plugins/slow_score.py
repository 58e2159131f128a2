"""A metric that takes long, without using a core."""

import time

from psgdsim.metrics import Metric, register_metric

SECONDS = 0.4


@register_metric("slow_score")
def slow_score() -> Metric:
    def score(outputs, _targets):
        time.sleep(SECONDS)
        return float(outputs.mean())

    return Metric(score)
