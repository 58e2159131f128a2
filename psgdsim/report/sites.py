"""The table of a run's sites, each with its samples and its last scores, and their total."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from psgdsim.base.errors import format_count
from psgdsim.base.output.display import TextTable

MAX_SHOWN_SITES: Final = 20
"""The most sites that get a row; `summary.json` has all."""


def sites_table(summary: Mapping[str, Any]) -> TextTable:
    """Return the table of a summary that has `sites`."""
    sites, final = summary["sites"], summary.get("final") or {}
    metrics = list(next(iter(sites.values()))["final"])
    rows = [_cells(name, site, site["final"], metrics) for name, site in list(sites.items())[:MAX_SHOWN_SITES]]
    if len(sites) > MAX_SHOWN_SITES:
        rows.append((format_count(len(sites) - MAX_SHOWN_SITES, "more site"), *[""] * (2 + len(metrics))))
    totals = {split: sum(site[split] for site in sites.values()) for split in ("train", "test")}
    label = "all, as a mean" if summary.get("scores_clients") else "all"
    head = ("site", "training samples", "test samples", *(name.replace("_", " ") for name in metrics))
    return TextTable(head, [*rows, _cells(label, totals, final, metrics)], [len(rows)], range(1, len(head)))


def _cells(name: str, counts: Mapping[str, Any], scores: Mapping[str, Any], metrics: list[str]) -> tuple[str, ...]:
    sizes = (f"{counts[split]:,}" for split in ("train", "test"))
    return name, *sizes, *("-" if scores.get(metric) is None else f"{scores[metric]:.4f}" for metric in metrics)
