"""Runs with personal models are judged by their clients' scores: the server's model lacks the trained local layers."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from psgdsim.core.metrics.workers import SUFFIXES
from psgdsim.runs.results import StoredRun
from psgdsim.scenario.stored import has_personal_models

OF_CLIENTS: Final = {name: name + SUFFIXES[0] for name in ("test_accuracy", "test_loss")}
"""The column with the mean over the clients, for each column of the server's model."""


def is_personal(result: StoredRun) -> bool:
    """Whether a run's clients have models of their own."""
    return has_personal_models(result.folder)


def _has_scores(result: StoredRun) -> bool:
    return not {*OF_CLIENTS.values()}.isdisjoint(result.summary.get("metrics", ()))


def judging(results: Collection[StoredRun], metric: str) -> str:
    """Return `metric`, or its mean over the clients if a run has scores of personal models."""
    return OF_CLIENTS.get(metric, metric) if any(_has_scores(x) and is_personal(x) for x in results) else metric


def column_of(result: StoredRun, metric: str) -> str:
    """Return a run's column for a metric; if all clients have one model, its score stands in for their mean."""
    plain = metric.removesuffix(SUFFIXES[0])
    return plain if metric in OF_CLIENTS.values() and not _has_scores(result) and not is_personal(result) else metric


def personal_warnings(results: Collection[StoredRun], metric: str | None) -> Iterator[str]:
    """Yield warnings about how runs with personal models are scored."""
    own = [each for each in results if is_personal(each)]
    if not all(map(_has_scores, own)):
        yield "runs with local_parameters have only the scores of the server's untrained copy: set evaluate.per_worker"
    if own and metric in OF_CLIENTS.values():
        shared = any(column_of(each, str(metric)) != metric for each in results)
        suffix = "; runs without evaluate.per_worker have their one model's score there" if shared else ""
        yield f"personal models are judged by {metric}, the mean of the clients' scores{suffix}"
