"""Run the main scenario in both modes with this Python, print the hashes, and fail unless they are equal."""

import json
import platform
import subprocess
import sys
import tempfile
from pathlib import Path

hashes = set()
with tempfile.TemporaryDirectory() as folder:
    for mode in ("sim", "real"):
        command = [
            "psgdsim",
            "run",
            "scenarios/ccdc_8nodes.yaml",
            "--mode",
            mode,
            "--out",
            Path(folder, mode),
            "--json",
        ]
        summary = json.loads(subprocess.check_output([sys.executable, "-m", *command]))
        hashes.add(summary["params_sha256"])
        print(f"{platform.system()} {mode:4} {summary['params_sha256']} {summary['wall_s']:.0f} s", flush=True)
sys.exit(len(hashes) != 1)
