"""A private study on a table of three patients, whose scenario states all that the model takes from the columns."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from builders.scenarios import small_scenario
from builders.site_files import write_rows

FEDAVG = {"kind": "fedavg", "client_fraction": 0.5, "local_epochs": 1, "privacy": {"clip": 1.0, "noise": 2.0}}
STATED = {"classes": ["no", "yes"], "categories": {"diagnosis": ["cold", "flu"]}, "scales": {"income": [1000, 50]}}


def write_patients(path: Path, names: tuple[str, ...] = ("Ann", "Bob", "Eve"), last_rows: int = 20) -> dict[str, Any]:
    """Write 20 rows for each patient but the last, and return the scenario's `data`."""
    sizes = [20] * (len(names) - 1) + [last_rows]
    rows = [
        {
            "user": name,
            "income": str(900 + size * i),
            "diagnosis": ["flu", "cold"][i % 2],
            "y": ["no", "yes"][i % 3 > 0],
        }
        for name, size in zip(names, sizes, strict=True)
        for i in range(size)
    ]
    write_rows(path, rows)
    return {"kind": "table", "path": str(path), "target": "y", "group": "user", **STATED}


def private_study(data: dict[str, Any], **changes: Any) -> dict[str, Any]:
    """Return a scenario of four private rounds."""
    keys = {"world_size": 3, "batch_size": 4, "max_steps": 4, "data": data, "strategy": FEDAVG}
    return small_scenario("study", **keys | {"evaluate": {"every": "2 steps"}} | changes)
