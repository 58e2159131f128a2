"""What shipped scenarios come to in two steps.

`PYTHONPATH=tests/support python -m snapshots.scenario_results` writes it anew.

Times and bytes are the same on every machine; parameters differ by rounding from processor to processor, so of those
there are the length and the sum.
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from typing import Any

import numpy as np

import psgdsim

FILE = Path(__file__).with_suffix(".json")
STEPS = "max_steps=2"


def results_of(run: psgdsim.RunResult) -> dict[str, Any]:
    """Return the numbers that are kept of a run."""
    seconds = {"time_s": run.summary["time_s"], "nbytes": run.summary["bytes"]["total"]}
    if run.summary["params_sha256"] is None:  # a model without values
        return {**seconds, "length": 0.0, "sum": 0.0}
    params = np.concatenate([np.asarray(leaf, np.float64).ravel() for leaf in run.params.values()])
    return {
        **seconds,
        "length": float(np.linalg.norm(params)),
        "sum": float(params.sum()),
    }


if __name__ == "__main__":
    from snapshots.scenario_rows import SCENARIOS

    with tempfile.TemporaryDirectory() as folder:
        runs = {path.stem: psgdsim.run(path, out=Path(folder) / path.stem, overrides=[STEPS]) for path in SCENARIOS}
        results = {name: results_of(run) for name, run in runs.items()}
    lines = [f"  {json.dumps(name)}: {json.dumps(found)}" for name, found in results.items()]
    FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
