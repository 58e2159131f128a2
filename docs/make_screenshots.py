"""Take the manual's screenshots; needs Chromium, Playwright and JupyterLab.

python docs/make_screenshots.py report SWEEP     # a sweep of `five_methods`
python docs/make_screenshots.py jupyter_lab
"""

from __future__ import annotations

import io
import runpy
import shlex
import sys
import tempfile
from pathlib import Path
from typing import Any

import nbformat
from make_pictures import DOCS, run, store
from playwright.sync_api import sync_playwright

LAB = runpy.run_path(str(DOCS.parent / "tests" / "support" / "harness" / "jupyter_lab.py"))
"""The tests' way to serve a notebook on loopback."""

CELLS = (
    """import psgdsim

methods = [{"name": "all-reduce"}, {"name": "local SGD", "strategy": {"kind": "local_sgd", "period": 4}}]
runs = psgdsim.sweep("ring_8nodes", methods, seeds=3, out="runs/methods")
runs""",
    "psgdsim.compare(runs)",
)


def report(page: Any, folder: Path, sweep: str) -> bytes:
    """Return the top of a sweep's report, down to its first plot."""
    run(f"psgdsim report {shlex.quote(str(Path(sweep).resolve()))} -o report.html", folder)
    page.goto((folder / "report.html").as_uri())
    last = page.locator("section").first
    last.scroll_into_view_if_needed()
    last.locator(".main-svg").first.wait_for()
    page.evaluate("scrollTo(0, 0)")
    box = last.bounding_box()
    clip = {"x": 0, "y": 0, "width": page.viewport_size["width"], "height": box["y"] + box["height"]}
    return bytes(page.screenshot(full_page=True, clip=clip))


def jupyter_lab(page: Any, folder: Path) -> bytes:
    """Return the cells of a notebook that has run a sweep."""
    cells = [nbformat.v4.new_code_cell(source) for source in CELLS]
    kernel = {"kernelspec": {"name": "python3", "display_name": "Python 3"}}
    nbformat.write(nbformat.v4.new_notebook(cells=cells, metadata=kernel), folder / "tour.ipynb")
    with LAB["server"](folder) as address:
        page.set_viewport_size({"width": 1500, "height": 1000})  # the side bar takes some
        page.goto(address)
        page.wait_for_function(LAB["IS_IDLE"])
        page.evaluate("void jupyterapp.commands.execute('notebook:run-all-cells')")
        first, last = page.locator(".jp-CodeCell").all()
        last.locator("table").wait_for()
        page.wait_for_function(LAB["IS_IDLE"])
        top, bottom = first.bounding_box(), last.bounding_box()
        return bytes(page.screenshot(clip=top | {"height": bottom["y"] + bottom["height"] - top["y"]}))


def main(name: str, *arguments: str) -> None:
    """Take one screenshot."""
    take: Any = {"report": report, "jupyter_lab": jupyter_lab}[name]
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=LAB["BROWSER"], args=LAB["BROWSER_OPTIONS"])
        page = browser.new_page(viewport={"width": 1250, "height": 1000})
        page.set_default_timeout(1000 * LAB["TIMEOUT"])
        store(io.BytesIO(take(page, Path(folder), *arguments)), name)


if __name__ == "__main__":
    main(*sys.argv[1:])
