"""Rerun the notebooks, save their outputs, and renew the first plots that docs/images has.

python notebooks/run.py [--folder FOLDER] [NAME...]

A folder keeps the runs, so that a second call reuses them.
"""

from __future__ import annotations

import argparse
import base64
import io
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

import nbformat
from jupyter_client.kernelspec import KernelSpecManager
from nbclient import NotebookClient
from PIL import Image

FOLDER = Path(__file__).parent
IMAGES = FOLDER.parent / "docs" / "images"


class _OneInterpreter(KernelSpecManager):
    """Runs notebooks with the interpreter `python`, whatever kernels the machine knows."""

    python = sys.executable

    def get_kernel_spec(self, kernel_name: str) -> Any:
        spec = super().get_kernel_spec(kernel_name)
        spec.argv = [self.python, *spec.argv[1:]]
        return spec


def execute(path: Path, folder: Path, parameters: str = "", python: str = sys.executable) -> Any:
    """Run a notebook and return it with its outputs.

    Args:
        path: the notebook.
        folder: where it runs and leaves its files.
        parameters: code that runs after its cell of parameters, and is not kept.
        python: the interpreter.
    """
    notebook = nbformat.read(path, as_version=4)
    (cell,) = (cell for cell in notebook.cells if "parameters" in cell.metadata.get("tags", []))
    source, cell.source = cell.source, f"{cell.source}\n{parameters}"
    client = NotebookClient(notebook, timeout=None, record_timing=False, resources={"metadata": {"path": str(folder)}})
    kernels = client.create_kernel_manager().kernel_spec_manager = _OneInterpreter()
    kernels.python = python
    client.execute(env={**os.environ, "MPLBACKEND": "module://matplotlib_inline.backend_inline"})
    cell.source = source
    for each in notebook.cells:
        if "outputs" in each:  # a line of progress leaves an empty one
            each.outputs = [output for output in each.outputs if output.get("data") != {}]
    notebook.metadata.language_info = {"name": "python"}
    return notebook


def _plots(notebook: Any) -> list[dict[str, str]]:
    outputs = [output.get("data", {}) for cell in notebook.cells for output in cell.get("outputs", [])]
    return [data for data in outputs if "image/png" in data]


def pictures(notebook: Any) -> list[bytes]:
    """Return the plots that a notebook shows, as PNG."""
    return [base64.b64decode(data["image/png"]) for data in _plots(notebook)]


def shrink(notebook: Any) -> None:
    """Store the plots of a notebook with a palette, in a third of the bytes."""
    for data, picture in zip(_plots(notebook), pictures(notebook), strict=True):
        small = io.BytesIO()
        image = Image.open(io.BytesIO(picture)).convert("RGB")
        image.quantize(256, Image.Quantize.MAXCOVERAGE).save(small, "PNG", optimize=True)  # keeps rare colours
        data["image/png"] = base64.b64encode(small.getvalue()).decode()


def main() -> None:
    """Run the named notebooks, or all."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--folder", type=Path, help="keeps the runs")
    options = parser.parse_args()
    for path in [FOLDER / f"{name}.ipynb" for name in options.names] or sorted(FOLDER.glob("*.ipynb")):
        with tempfile.TemporaryDirectory() as scratch:
            folder = options.folder or Path(scratch)
            folder.mkdir(parents=True, exist_ok=True)
            notebook = execute(path, folder)
        shrink(notebook)
        nbformat.write(notebook, path)
        if (image := IMAGES / f"{path.stem}.png").exists():
            image.write_bytes(pictures(notebook)[0])


if __name__ == "__main__":
    main()
