"""Runs with personal models are judged by their clients' scores: the server's model lacks the trained local layers."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.runs.results import StoredRun
from psgdsim.scenario.stored import has_personal_models

CLIENT_MEAN_COLUMNS: Final = {name: name + STATISTIC_SUFFIXES[0] for name in ("test_accuracy", "test_loss")}
"""The column with the mean over the clients, for each column of the server's model."""


def is_personal(result: StoredRun) -> bool:
    """Whether a run's clients have personal models."""
    return has_personal_models(result.folder)


def _has_client_scores(result: StoredRun) -> bool:
    return not {*CLIENT_MEAN_COLUMNS.values()}.isdisjoint(result.summary.get("metrics", ()))


def default_metric(results: Collection[StoredRun], metric: str) -> str:
    """Return `metric`, or its mean over the clients if a run has scores of personal models."""
    has_personal = any(_has_client_scores(run) and is_personal(run) for run in results)
    return CLIENT_MEAN_COLUMNS.get(metric, metric) if has_personal else metric


def metric_column(result: StoredRun, metric: str) -> str:
    """Return a run's column for a metric; the score of a model that all clients share serves as client mean."""
    is_shared = metric in CLIENT_MEAN_COLUMNS.values() and not (_has_client_scores(result) or is_personal(result))
    return metric.removesuffix(STATISTIC_SUFFIXES[0]) if is_shared else metric


def personal_warnings(results: Collection[StoredRun], metric: str | None) -> Iterator[str]:
    """Yield warnings about how runs with personal models are scored."""
    if len({bool(run.summary.get("scores_clients")) for run in results}) > 1:
        yield "some runs' test scores are means over their clients, from evaluate= with a worker, and others' are not"
    personal_runs = [run for run in results if is_personal(run)]
    if not all(map(_has_client_scores, personal_runs)):
        yield "runs with local_parameters have only the scores of the server's untrained copy: compute them again"
    if personal_runs and metric in CLIENT_MEAN_COLUMNS.values():
        shared = any(metric_column(run, str(metric)) != metric for run in results)
        suffix = "; runs without evaluate.per_worker have their one model's score there" if shared else ""
        yield f"personal models are judged by {metric}, the mean of the clients' scores{suffix}"
