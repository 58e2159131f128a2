"""Run a notebook in JupyterLab and headless Chromium, and record what a person would see.

python tests/support/harness/jupyter_lab.py FOLDER

The folder gets `seen.json`, and a screenshot of each cell.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import nbformat

BROWSER = shutil.which("chromium") or shutil.which("google-chrome")
TIMEOUT = 120
LABEL = "<b>$x$</b>"

SETUP = f"""\
import logging, os, time
import psgdsim

class Pause(logging.Handler):
    def emit(self, record):  # holds the sweep until its line of progress has been seen
        while record.getMessage().startswith("2/") and not os.path.exists("continue"):
            time.sleep(0.05)

logging.getLogger("psgdsim").addHandler(Pause())
small = {{"model": {{"kind": "softmax_regression"}}, "max_steps": 4, "world_size": 2, "topology.latency": "5 ms"}}
methods = {{"sweep.settings": [{{"name": "{LABEL}"}}, {{"name": "thrice", "strategy.redundancy": 3}}]}}"""

CELLS = {
    "setup": SETUP,
    "sweep": 'runs = psgdsim.sweep("plain_8nodes", {"world_size": [2, 3]}, overrides=small | methods, jobs=1)\nruns',
    "speedup": 'runs.plot("speedup", by="name");',
    "comparison": "psgdsim.compare(runs)",
    "run": 'psgdsim.run("ring_8nodes", overrides=small, out="first")',
    "again": 'run = psgdsim.run("ring_8nodes", overrides=small, out="first")\nrun.plot();',
    "explanation": "run.explain()",
    "scenario": "run.scenario",
    "plan": 'psgdsim.plan(run.scenario, target_loss=9, seeds=1, overrides={"sweep.grid": {"batch_size": [2]}}, jobs=1)',
    "error": 'psgdsim.run("ring_8nodes", overrides={"topology.latency": 5})',
}

SERVER_OPTIONS = (
    "--no-browser", "--allow-root", "--ip=127.0.0.1", "--port=0", "--expose-app-in-browser",
    "--LabApp.news_url=None", "--LabApp.extension_manager=readonly",
    "--LabApp.check_for_updates_class=jupyterlab.NeverCheckForUpdate",
)  # fmt: skip
BROWSER_OPTIONS = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
SETTINGS = {
    "notebook-extension/tracker": {"windowingMode": "none"},
    "apputils-extension/notification": {"fetchNews": "false"},
}
IS_IDLE = "window.jupyterapp?.shell.currentWidget?.sessionContext?.kernelDisplayStatus == 'idle'"


@contextmanager
def server(folder: Path) -> Iterator[str]:
    """Serve a folder on loopback, and yield the address of its notebook."""
    home, token = folder / ".jupyter", secrets.token_hex()
    for name, settings in SETTINGS.items():
        file = home / f"lab/user-settings/@jupyterlab/{name}.jupyterlab-settings"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(settings))
    places = dict.fromkeys(("JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR", "IPYTHONDIR"), str(home))
    variables = {**os.environ, **places, "JUPYTER_TOKEN": token}
    variables.pop("MPLBACKEND", None)
    with subprocess.Popen([sys.executable, "-m", "jupyterlab", *SERVER_OPTIONS], cwd=folder, env=variables) as process:
        try:
            yield f"http://127.0.0.1:{port_of(process, home)}/lab/tree/tour.ipynb?token={token}"
        finally:
            process.terminate()


def port_of(process: subprocess.Popen, home: Path) -> int:
    end = time.monotonic() + TIMEOUT
    while process.poll() is None and time.monotonic() < end:
        with suppress(OSError, ValueError):
            return json.loads((home / f"jpserver-{process.pid}.json").read_text())["port"]
        time.sleep(0.1)
    raise RuntimeError("JupyterLab has not started")


def tour(page, folder: Path) -> dict:
    """Run all cells, and return what each shows."""
    page.wait_for_function(IS_IDLE)
    cells = {name: page.locator(".jp-CodeCell").nth(i) for i, name in enumerate([*CELLS, "empty"])}
    page.evaluate("void jupyterapp.commands.execute('notebook:run-all-cells').catch(() => {})")
    cells["sweep"].locator(".jp-OutputArea").get_by_text("2/3").wait_for()
    seen = {"progress": look(cells["sweep"], folder / "progress.png")}
    (folder / "continue").touch()
    page.locator(".jp-OutputArea").get_by_text("Error").first.wait_for()  # of the last cell, or of one that fails
    page.wait_for_function(IS_IDLE)
    seen |= {name: look(cells[name], folder / f"{name}.png") for name in CELLS}
    return seen | {"completions": completions(page, cells["empty"], folder)}


def look(cell, screenshot: Path) -> dict:
    cell.screenshot(path=screenshot)
    output = cell.locator(".jp-OutputArea")
    return {
        "text": output.inner_text(),
        "table": [row.locator("th, td").all_inner_texts() for row in output.locator("tr").all()],
        "images": output.locator("img").count(),
    }


def completions(page, cell, folder: Path) -> list[str]:
    cell.locator(".cm-content").click()
    page.keyboard.type("psgdsim.")
    names = page.locator(".jp-Completer-match")
    for _ in range(TIMEOUT // 2):  # JupyterLab gives up after a second, and the kernel's first answer takes longer
        page.keyboard.press("Tab")
        page.wait_for_timeout(2000)
        if names.count():
            break
    page.screenshot(path=folder / "completions.png")
    return names.all_text_contents()


def main(folder: Path) -> None:
    from playwright.sync_api import sync_playwright

    cells = [nbformat.v4.new_code_cell(source) for source in [*CELLS.values(), ""]]
    kernel = {"kernelspec": {"name": "python3", "display_name": "Python 3"}}
    nbformat.write(nbformat.v4.new_notebook(cells=cells, metadata=kernel), folder / "tour.ipynb")
    with server(folder) as address, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=BROWSER, args=BROWSER_OPTIONS)
        page = browser.new_page(viewport={"width": 1400, "height": 1000})
        page.set_default_timeout(1000 * TIMEOUT)
        page.goto(address)
        (folder / "seen.json").write_text(json.dumps(tour(page, folder), indent=2))


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
