"""The demo: compare ccdc_8nodes with one worker, with a ring, and with a real run on its links.

python docs/make_demo.py [FOLDER]

Without a folder, it replaces runs/demo.
"""

import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import psgdsim
from psgdsim.base.output.display import TextTable
from psgdsim.cli.output import show
from psgdsim.report.units import bytes_text

DEFAULT_FOLDER = Path("runs/demo")
RING = {"strategy": {"kind": "all_reduce", "algorithm": "ring"}}

RUNS = {
    "alone": ("one worker, simulated", "sim", RING | {"world_size": 1, "global_batch_size": 128}),
    "ring": ("ring of 8, simulated", "sim", RING),
    "sim": ("CCDC on 8, simulated", "sim", {}),
    "real": ("CCDC on 8, measured on emulated links", "real", {"real.emulate": "user"}),
}
"""The title, the mode and the overrides of each run, by its folder."""


def main(folder: Path) -> None:
    """Make the runs in a folder, and print their table."""
    summaries = {}
    for name, (title, mode, overrides) in RUNS.items():
        print(f"running: {title}", flush=True)
        summaries[name] = psgdsim.run("ccdc_8nodes", mode=mode, overrides=overrides, out=folder / name).summary
    if summaries["sim"]["params_sha256"] != summaries["real"]["params_sha256"]:
        sys.exit("the two modes have ended with different parameters")
    print("\nCCDC has learnt the same parameters in both modes, bit for bit")
    print("the measured time also has the cost of 8 workers sharing this machine's cores")
    print("to see each worker's timeline, open these files in https://ui.perfetto.dev:")
    print(f"  {folder / 'sim/trace.json'}  {folder / 'real/trace.json'}\n", flush=True)
    rows = [row_of(RUNS[name][0], summary, summaries["alone"]) for name, summary in summaries.items()]
    show(TextTable(("5 epochs at 100 Mbit/s", "time", "speed-up", "sent", "accuracy"), rows, right=(1, 2, 3, 4)))


def row_of(title: str, summary: Mapping[str, Any], alone: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the cells of a run; `alone` is the summary of one worker."""
    seconds = summary["time_s"]
    speedup = alone["time_s"] / seconds
    accuracy = summary["final"]["test_accuracy"]
    return title, f"{seconds:.1f} s", f"{speedup:.2f}", bytes_text(summary["bytes"]["total"]), f"{accuracy:.2f}"


if __name__ == "__main__":
    if len(sys.argv) > 1:
        main(Path(sys.argv[1]))
    else:
        shutil.rmtree(DEFAULT_FOLDER, ignore_errors=True)
        main(DEFAULT_FOLDER)
