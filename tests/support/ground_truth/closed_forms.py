"""Closed forms: the speed of gossip, and the throughput of an asynchronous parameter server."""

from __future__ import annotations

import numpy as np

from psgdsim.strategies.gossip.graphs import MixingWeights


def second_eigenvalue(rows: MixingWeights) -> float:
    """Return the second largest absolute eigenvalue of symmetric weights; 1 minus that is the spectral gap.

    In each round of mixing, the distance of all ranks from their mean shrinks by this factor at least.
    """
    matrix = np.zeros((len(rows), len(rows)))
    for rank, row in enumerate(rows):
        matrix[rank, list(row)] = list(row.values())
    return float(np.sort(np.abs(np.linalg.eigvalsh(matrix)))[-2]) if len(rows) > 1 else 0.0


def mean_value_analysis(num_workers, *services, think=1.0):
    """Return the exact passes per second, whatever the distribution of the times.

    The server is a closed queueing network: workers compute, then pass fair links in turn.

    Source: Reiser and Lavenberg, "Mean-value analysis of closed multichain queuing networks", JACM 27(2), 1980.

    Args:
        num_workers: how many, each with one message.
        services: what a message takes on each link when alone [s].
        think: the mean time of a computation [s].
    """
    queues, rate = [0.0] * len(services), 0.0
    for num in range(1, num_workers + 1):
        times = [service * (1 + queue) for service, queue in zip(services, queues, strict=True)]
        rate = num / (think + sum(times))
        queues = [rate * time for time in times]
    return rate
