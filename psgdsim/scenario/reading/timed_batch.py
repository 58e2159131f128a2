"""Keep a stated compute time tied to the batch in the file, when overrides change a worker's batch."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeGuard

from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.yaml.document import YamlDocument


def rows_per_worker(data: Mapping[str, Any]) -> float | None:
    """Return the samples of one worker's step in a raw scenario; None if the scenario does not say."""
    batch, global_batch, world_size = (data.get(key) for key in ("batch_size", "global_batch_size", "world_size"))
    if _is_count(batch):
        return float(batch)
    if _is_count(global_batch) and _is_count(world_size):
        return float(global_batch / world_size)
    return None


def _is_count(value: Any) -> TypeGuard[int]:
    return type(value) is int and 0 < value < 2**63


def has_unscaled_time(scenario: Scenario) -> bool:
    """Return whether a scenario states the time or the tokens of a batch, but not the samples that they refer to."""
    compute = scenario.compute.build()
    is_stated = compute.resolve is None or compute.tokens is not None
    return is_stated and compute.rows is None and not compute.is_free and scenario.script is None


def tie_time_to_rows(document: YamlDocument, scenario: Scenario, rows: float | None) -> bool:
    """Write `compute.rows` if a worker no longer has the file's `rows` samples; return whether that was done."""
    if rows is None or rows == rows_per_worker(document.data) or not has_unscaled_time(scenario):
        return False
    if scenario.compute.build().tokens and document.precedence(("compute", "tokens")):
        return False  # the tokens are those of the new batch
    written = document.data["compute"]
    keys = written if isinstance(written, dict) else scenario.compute.document()
    document.data["compute"] = keys | {"rows": int(rows) if rows.is_integer() else rows}
    return True
