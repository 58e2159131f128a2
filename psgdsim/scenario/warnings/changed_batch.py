"""The warning that a what-if or a comparison has changed the size of a batch, but not its compute time."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.base.grouping import group_pairs
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.stored import scenario_data

_BATCH_KEYS: Final = ("batch_size", "global_batch_size")


def unscaled_batch_warning(before: Mapping[str, Any], experiment: Experiment) -> str | None:
    """Warn if a worker's batch has another size than in the scenario `before`, but takes the same time."""
    compute = experiment.compute
    if compute.rows is not None or compute.mean == 0 or experiment.has_stand_ins:
        return None
    now = experiment.scenario.model_dump(mode="json", include={"compute", "world_size", *_BATCH_KEYS})
    rows_before, rows = _rows_per_worker(before), _rows_per_worker(now)
    if rows == rows_before or now["compute"] != before.get("compute"):
        return None
    return (
        f"compute: a worker's {rows:g} samples take the same time as its {rows_before:g} before; "
        f"to have the time scaled, also set compute.rows={round(rows_before)}"
    )


def free_samples_warning(runs: Iterable[tuple[Path, Mapping[str, Any]]]) -> str | None:
    """Warn if runs, given by folder and summary, have batches of different sizes that take the same time."""
    documents = (scenario_data(folder) for folder, summary in runs if has_simulated_compute(summary))
    pairs = (
        (repr(compute), _rows_per_worker(data))
        for data in documents
        if (compute := data.get("compute")) and compute.get("rows") is None
    )
    sizes = next((sizes for sizes in group_pairs(pairs).values() if min(sizes) < max(sizes)), None)
    if sizes is None:
        return None
    return (
        f"compute: a worker's {max(sizes):g} samples take the same time as its {min(sizes):g}, which favours large "
        "batches; to have the time scaled, set compute.rows to the samples that it was measured for"
    )


def has_simulated_compute(summary: Mapping[str, Any]) -> bool:
    """Return whether a run is a strategy's simulation in which gradients took time."""
    is_simulated = summary.get("mode") == "sim" and "script" not in summary
    return is_simulated and bool((summary.get("seconds") or {}).get("compute"))


def _rows_per_worker(data: Mapping[str, Any]) -> float:
    rows, global_rows = (data.get(key) or 0 for key in _BATCH_KEYS)
    return float(rows or global_rows / data["world_size"])
