"""The entries that the summaries of earlier releases lack, computed from the other entries and files."""

from __future__ import annotations

import csv
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from psgdsim._version import is_older_version
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.csv_files import read_table
from psgdsim.runs.migrate.releases import FIRST_VERSION

Summary = dict[str, Any]

ScenarioReader = Callable[[Path], Mapping[str, Any]]
"""`folder -> scenario`, as plain data."""

_ENGINES: Final = {
    "rank by rank": "event-driven",
    "as one": "vectorized",
    "as they come": "arrivals first",
    "without values": "time only",
}
"""The engine for each value of the key `way`, which the first releases have instead."""

_REMARK_CODES: Final = {
    "its bytes are modelled as a ring's": "modelled-bytes",
    "the training has diverged": "diverged",
    "the training loss rose": "diverged",
    "this has changed nothing": "late-events",
    "this machine does not keep up: the links were": "emulation-too-slow",
    "this machine was too slow for the scenario": "emulation-too-slow",
}
"""The phrases of the remarks that reports act on; up to 0.20, remarks have no codes."""

_DAMAGE: Final = (PsgdsimError, OSError, LookupError, TypeError, ValueError, ArithmeticError, AttributeError, csv.Error)


def upgrade_summary(stored: Summary, folder: Path, read_scenario: ScenarioReader) -> Summary:
    """Return a run's summary or status with the entries that today's readers expect; none is removed."""
    summary = dict(stored)
    add_worker_seconds = partial(_add_worker_seconds, folder=folder)
    add_samples = partial(_add_samples, read_scenario=partial(read_scenario, folder))
    adders = _add_engine, _add_num_models, _add_remark_codes, _add_tcp_preset, _add_lost_members, _count_copies
    for add in (*adders, add_worker_seconds, add_samples):
        with suppress(*_DAMAGE):  # the reader that needs a damaged entry or file reports it
            add(summary)
    return summary


def is_of_first_releases(stored: Mapping[str, Any]) -> bool:
    """Whether a stored summary is of `ca439c6` or `bba5c55`, which counted no samples."""
    return stored.get("versions", {}).get("psgdsim") == FIRST_VERSION and "samples" not in stored


def without_partial_counts(summary: Summary, first_release: str) -> Summary:
    """Return the summary of a resumed run without `link_total`, if checkpoints from before 0.19 lacked that count."""
    if not is_older_version(first_release, "0.19"):
        return summary
    return {**summary, "bytes": {key: value for key, value in summary["bytes"].items() if key != "link_total"}}


def _add_engine(summary: Summary) -> None:
    if "way" in summary:
        summary.setdefault("engine", _ENGINES[summary["way"]])
        summary.setdefault("ways", [])


def _add_num_models(summary: Summary) -> None:
    num_models = summary.get("coded", {}).get("jobs") or len(summary.get("models", ()))
    if num_models > 1:
        summary.setdefault("num_models", num_models)


def _add_remark_codes(summary: Summary) -> None:
    if "remarks" in summary and len(summary["remarks"]) != len(summary.get("remark_codes", ())):
        summary["remark_codes"] = [_remark_code(text) for text in summary["remarks"]]


def _remark_code(text: str) -> str:
    return next((code for phrase, code in _REMARK_CODES.items() if phrase in text), "stored-remark")


def _add_tcp_preset(summary: Summary) -> None:
    """Up to 0.27, a note said that `gloo` was simulated as `linux`."""
    if "plain-sends" in summary.get("remark_codes", ()):
        summary.setdefault("assumed", {"tcp": "linux"})


def _count_copies(summary: Summary) -> None:
    """Up to 0.27, the bytes relative to a ring left out the copies of multicasts."""
    ratios, counts = summary["versus_ring"], summary["bytes"]
    if counts["relay_total"] and ratios["bytes_ratio"] == counts["payload_total"] / ratios["ring_payload_total"]:
        with_copies = ratios["bytes_ratio"] * max(1, counts["relay_total"] / counts["total"])
        summary["versus_ring"] = {**ratios, "bytes_ratio": with_copies}


def _add_lost_members(summary: Summary) -> None:
    """Give each view the key `lost`, which came with 0.11."""
    if (membership := summary.get("membership")) and any("lost" not in view for view in membership["views"]):
        summary["membership"] = {**membership, "views": [{"lost": [], **view} for view in membership["views"]]}


def _add_worker_seconds(summary: Summary, folder: Path) -> None:
    """Take the servers' rows of `steps.csv` out of `seconds`."""
    if "worker_seconds" in summary or "num_servers" not in summary:
        return
    seconds = summary["seconds"]
    steps = read_table(folder / "steps.csv")
    is_server = steps["rank"] >= summary["world_size"]
    servers_per_worker = summary["num_servers"] / summary["world_size"]
    busy = {}
    for name in ("compute", "encode", "transfer"):
        # The mean row stands for every step, because `trace: off` may keep only the last one.
        of_server = float(steps[f"{name}_s"][is_server].mean()) * summary["steps"] if is_server.any() else 0.0
        busy[name] = max(0.0, seconds[name] + (seconds[name] - of_server) * servers_per_worker)
    total = min(summary["time_s"], sum(seconds.values()))  # no worker waits after the final model
    summary["worker_seconds"] = {**busy, "wait": max(0.0, total - sum(busy.values()))}


def _add_samples(summary: Summary, read_scenario: Callable[[], Mapping[str, Any]]) -> None:
    """Count the samples of a run from before `7c463f5`, unless it is federated: its steps vary in size."""
    if not is_of_first_releases(summary):
        return
    scenario = read_scenario()
    if "local_epochs" in scenario["strategy"]:
        return
    histogram = summary["staleness"].get("histogram")
    if histogram is None or "num_servers" in summary:
        num_batches = summary["steps"] * summary.get("num_models", 1)
    else:
        num_batches = sum(histogram.values()) / summary["world_size"]
    summary["samples"] = round(global_batch_size(scenario) * num_batches)


def global_batch_size(scenario: Mapping[str, Any]) -> int:
    """Return the samples of one step of all workers."""
    return int(scenario.get("global_batch_size") or scenario["batch_size"] * scenario["world_size"])
