"""Time an ordinary script, Llama 3 8B under HSDP (`with_llama.py`), on many H100 with `script.values: false`.

Each host has 8 GPUs, which shard the model, and 400 Gbit/s for each. A GPU has one sequence of 8,192 tokens per step.
`wall_s` is the time of the whole command `psgdsim run`.

The baseline is torchtitan's table for FSDP without torch.compile (llama3_h100_202412_torchtitan.md): 5,762 tokens/s
per GPU on 8 H100 and 5,605 on 128, or 33 % MFU. It has two sequences per GPU and selective activation checkpointing.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from large_jobs import NVLINK
from timing import print_results

from psgdsim.core.compute_times.devices import DATA_SHEETS

SEQUENCE = 8192
WIDTH = 4096
PARAMS_PER_LAYER = 218_112_000
PARAMS_OF_HEAD = 128_256 * WIDTH


def scenario(num_gpus: int, num_layers: int, num_steps: int) -> dict[str, Any]:
    script = Path(__file__).with_name("with_llama.py")
    args = ["--layers", num_layers, "--steps", num_steps, "--sequence", SEQUENCE]
    return {
        "name": "large-script",
        "world_size": num_gpus,
        "script": {"path": str(script), "args": args, "values": False, "nproc_per_node": 8},
        "compute": {"kind": "flops", "device": "h100"},
        "hosts": NVLINK,
        "topology": {"kind": "star", "bandwidth": "3200 Gbit/s", "latency": "5 us"},
    }


def flops_per_token(num_layers: int) -> int:
    """Count as torchtitan does for its MFU: without the embedding, and with the whole attention matrix."""
    return 6 * (num_layers * PARAMS_PER_LAYER + PARAMS_OF_HEAD) + 12 * num_layers * WIDTH * SEQUENCE


def measure(num_gpus: int, num_layers: int, num_steps: int) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as name:
        file, out = Path(name, "scenario.yaml"), Path(name, "run")
        file.write_text(json.dumps(scenario(num_gpus, num_layers, num_steps)), encoding="utf-8")
        started = time.perf_counter()
        subprocess.run([sys.executable, "-m", "psgdsim", "run", file, "--out", out], stdout=sys.stderr, check=True)
        wall = time.perf_counter() - started
        summary = json.loads((out / "summary.json").read_text(encoding="utf-8"))
    step = summary["time_s"] / summary["steps"]
    return {
        "gpus": num_gpus,
        "wall_s": round(wall, 1),
        "step_s": round(step, 4),
        "tokens_per_s_and_gpu": round(SEQUENCE / step),
        "mfu": round(flops_per_token(num_layers) * SEQUENCE / step / DATA_SHEETS["h100"].peak, 3),
        "peak_GB": round(summary["script"]["peak_nbytes"] / 1e9, 1),
        "ways": summary["ways"],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gpus", type=int, nargs="+", default=[64, 1024])
    parser.add_argument("--layers", type=int, default=32)
    parser.add_argument("--steps", type=int, default=2)
    args = parser.parse_args()
    print_results([measure(num_gpus, args.layers, args.steps) for num_gpus in args.gpus])


if __name__ == "__main__":
    main()
