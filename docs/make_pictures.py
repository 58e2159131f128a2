"""Redraw the plots in docs/images that psgdsim's own commands draw.

python docs/make_pictures.py [--folder FOLDER] [NAME...]

A name is a key of `COMMANDS`, or `pictures` (the default) for the blocks of docs/plots.md. A folder keeps the runs,
so that a second call reuses its sweeps; remove its runs/one first, because a single run is never overwritten.
The other pictures come from the other `make_*.py` and from notebooks/run.py.
"""

from __future__ import annotations

import argparse
import io
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import IO, TYPE_CHECKING

from PIL import Image

if TYPE_CHECKING:
    from matplotlib.figure import Figure

DOCS = Path(__file__).resolve().parent

COMMANDS = {
    "front": """
        psgdsim sweep five_methods --out runs/five
        psgdsim plot runs/five --over topology.bandwidth -o front.png""",
    "scaling": """
        psgdsim sweep speedup_64nodes --out runs/s
        psgdsim plot runs/s -o scaling.png""",
    "sharding": """
        psgdsim sweep sharded_7b_64gpus_sweep --out runs/sites
        psgdsim plot runs/sites --kind throughput --over topology.bottleneck_bandwidth -o sharding.png""",
    "script_hooks": """
        psgdsim sweep "$SCENARIOS/scripts/hooks_sweep.yaml" --out runs/hooks
        psgdsim plot runs/hooks --kind loss --by topology.bandwidth -o script_hooks.png""",
    "workers": """
        test -d runs/clients || psgdsim run f1_20clients --out runs/clients
        psgdsim plot runs/clients --kind workers --y f1 -o workers.png""",
    "estimate": """
        psgdsim estimate 8B --sites 4 --gpus 16 --device h100 --bandwidth 10Gbit/s --latency 20ms --tokens 1T \\
            --over 100Mbit/s..1Tbit/s --out runs/estimate
        cp runs/estimate/utilisation.png estimate.png""",
}


def store(picture: Path | IO[bytes], name: str) -> None:
    """Save a picture in docs/images with a palette, which takes a third of the bytes."""
    image = Image.open(picture).convert("RGB")
    # The default method would shift rare colours, such as that of a single marker.
    image.quantize(256, Image.Quantize.MAXCOVERAGE).save(DOCS / "images" / f"{name}.png", optimize=True)


def store_figure(figure: Figure, name: str) -> None:
    """Save a figure in docs/images."""
    picture = io.BytesIO()
    figure.savefig(picture, format="png", dpi=110)
    store(picture, name)


def blocks_of(name: str) -> list[str]:
    """Return the files and commands that draw a picture, or all those of docs/plots.md."""
    if name != "pictures":
        return [COMMANDS[name]]
    return re.findall(r"^```(?:yaml|bash)\n(.*?)^```$", (DOCS / "plots.md").read_text("utf-8"), re.M | re.S)


def run(block: str, folder: Path) -> None:
    """Write a block's file, or run its commands."""
    if file := re.match(r"# file: (\S+)\n", block):
        (folder / file[1]).write_text(block, encoding="utf-8")
        return
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    variables = {**os.environ, "PATH": path, "SCENARIOS": str(DOCS.parent / "scenarios")}
    command = ["bash", "-ec", block]
    subprocess.run(command, cwd=folder, env=variables, check=True)  # noqa: S603


def main() -> None:
    """Run the commands, and keep the pictures that they leave."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", default=["pictures"], help=f"pictures, {', '.join(COMMANDS)}")
    parser.add_argument("--folder", type=Path, help="keeps the runs")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        folder = options.folder or Path(scratch)
        folder.mkdir(parents=True, exist_ok=True)
        before = {picture: picture.stat().st_mtime_ns for picture in folder.glob("*.png")}
        for name in options.names:
            for block in blocks_of(name):
                run(block, folder)
        for picture in folder.glob("*.png"):
            if picture.stat().st_mtime_ns != before.get(picture):
                store(picture, picture.stem)


if __name__ == "__main__":
    main()
