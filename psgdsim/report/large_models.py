"""Labels and warnings for `timed_as` runs, which have a small model's metrics and a large model's times."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any


def metrics_owner(summaries: Iterable[Mapping[str, Any]]) -> str:
    """Return the model that the metrics describe, such as `the small model`; empty without `timed_as`."""
    return next((summary["metrics_of"] for summary in summaries if "metrics_of" in summary), "")


def metric_label_suffix(summaries: Iterable[Mapping[str, Any]]) -> str:
    """Return a suffix such as ` of the small model` for metric labels; empty without `timed_as`."""
    owner = metrics_owner(summaries)
    return f" of {owner}" if owner else ""


def model_rows(summary: Mapping[str, Any]) -> dict[str, str]:
    """Return the summary rows that name the timed and the trained model; empty without `timed_as`."""
    large = summary.get("timed_as")
    if not large:
        return {}
    return {
        "timed as": f"{large['parameters']:,} parameters of {large['dtype']}",
        "results of": f"the small model, of {large['small_parameters']:,} parameters",
    }


def model_warnings(summaries: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """Yield a warning if any run's metrics and times come from different models."""
    if owner := metrics_owner(summaries):
        yield f"with timed_as, losses and accuracies are those of {owner}; times and bytes are the large model's"


def probe_warnings(settings: Iterable[Mapping[str, str]], table: Path) -> Iterator[str]:
    """Yield a warning if a plan has runs without `timed_as`; `table` has the large model's results."""
    if any(setting.get("timed_as") == "null" for setting in settings):
        yield f"runs without timed_as have no meaningful times or bytes; {table} has the large model's"
