"""The values that the summaries of earlier releases lack, computed from the other keys."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, Final

Summary = Mapping[str, Any]

FIRST_VERSION: Final = "0.1.0"
"""The version of the first three releases, whose folders do not record the version that began the run."""

EARLY_RELEASE: Final = f"{FIRST_VERSION} before 7c463f5"
"""The name of the first two releases in messages."""

FORMER_ENGINES: Final = {
    "event-driven": "rank by rank",
    "vectorized": "as one",
    "arrivals first": "as they come",
    "time only": "without values",
}
"""Each engine's name under the key `way`, which summaries keep beside `engine`."""

_FORMER_REMARKS: Final = {
    "its bytes are modelled as a ring's": "modelled-bytes",
    "the training has diverged": "diverged",
    "the training loss rose": "diverged",
    "this has changed nothing": "late-events",
    "this machine does not keep up: the links were": "emulation-too-slow",
    "this machine was too slow for the scenario": "emulation-too-slow",
}
"""The fixed phrases that identify the remarks which reports act on, in summaries without codes."""


def former_remark_code(text: str) -> str:
    """Return the code of a remark of a release up to 0.20, which stored only texts."""
    return next((code for phrase, code in _FORMER_REMARKS.items() if phrase in text), "stored-remark")


def engine_from_way(summary: Summary) -> Any:
    """Return `engine`, of which the first releases have only `way`."""
    return {way: engine for engine, way in FORMER_ENGINES.items()}[summary["way"]]


def is_of_early_release(summary: Summary) -> bool:
    """Whether a summary is from before 7c463f5: it has that release's version, but no `samples`."""
    return summary.get("versions", {}).get("psgdsim") == FIRST_VERSION and "samples" not in summary


def former_num_models(summary: Summary) -> int:
    """Return `num_models`, which releases up to 0.8 lack."""
    return int(summary.get("coded", {}).get("jobs") or len(summary.get("models", [None])))


def former_is_lock_step(summary: Summary) -> bool:
    """Infer a missing `is_lock_step`; only ranks that run freely have a histogram of staleness."""
    return "histogram" not in summary.get("staleness", {})


def former_samples(summary: Summary, scenario: Mapping[str, Any], *, is_lock_step: bool, models: int) -> float | None:
    """Return `samples`, which releases before 7c463f5 lack; None for a federated run, whose steps vary in size."""
    if "local_epochs" in scenario["strategy"]:
        return None
    per_step = scenario.get("global_batch_size") or scenario["batch_size"] * scenario["world_size"]
    if is_lock_step or "num_servers" in summary:
        return float(per_step * summary["steps"] * models)
    worker_steps = sum(summary["staleness"]["histogram"].values())
    return float(per_step * worker_steps / summary["world_size"])


def former_step(summary: Summary) -> dict[str, float]:
    """Return `step_s` and `utilisation` for a summary of 0.15 or earlier, as means over the whole run."""
    num_ranks = summary["world_size"] + summary.get("num_servers", 0)
    computing = summary["seconds"].get("compute", math.nan) * num_ranks / summary["world_size"]
    return {"step_s": summary["time_s"] / summary["steps"], "utilisation": min(computing / summary["time_s"], 1.0)}


def former_worker_seconds(summary: Summary, steps: Mapping[str, Any]) -> dict[str, float]:
    """Compute a missing `worker_seconds`, by taking the servers' rows of `steps.csv` out of `seconds`."""
    seconds, num_workers, num_servers = summary["seconds"], summary["world_size"], summary["num_servers"]
    is_server = steps["rank"] >= num_workers
    busy = {}
    for name in ("compute", "encode", "transfer"):
        # The mean row stands for every step, because `trace: off` may keep only the last one.
        of_server = float(steps[f"{name}_s"][is_server].mean()) * summary["steps"] if is_server.any() else 0.0
        busy[name] = max(0.0, seconds[name] + (seconds[name] - of_server) * num_servers / num_workers)
    total = min(summary["time_s"], sum(seconds.values()))  # no worker waits after the final model
    return {**busy, "wait": max(0.0, total - sum(busy.values()))}
