"""Pages about runs: whole, by themselves, with the answer first, and text stays text."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import numpy as np
import pytest
from builders.scenarios import small_scenario
from harness.isolation import isolated

import psgdsim
from psgdsim.report.compare.groups import SeedGroup
from psgdsim.report.explain.advice import collect_findings
from psgdsim.report.html import save_report
from psgdsim.report.units import bytes_text
from psgdsim.runs.results import StoredRun

NAME = "<b>$x$</b>"


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    """Return the folders of two runs whose link has a name that looks like HTML."""
    folder = tmp_path_factory.mktemp("pages")
    link = {"src": "a", "dst": NAME, "bandwidth": "8 kbit/s", "latency": "1 ms"}
    scenario = small_scenario(
        "slow", world_size=2, batch_size=8, max_steps=2,
        topology={"kind": "custom", "hosts": ["a", NAME], "links": [link]},
        compute={"kind": "constant", "time": "1 ms"},
    )  # fmt: skip
    psgdsim.run(scenario, out=folder / "two")
    psgdsim.run({**scenario, "world_size": 1}, out=folder / "one")
    return folder


def own(page: str) -> str:
    """Return a page without its scripts."""
    return re.sub(r"<script.*?</script>", "", page, flags=re.DOTALL)


def headings(text: str) -> list[str]:
    return re.findall(r"<h[23]>(.*?)</h[23]>", text)


def test_a_comparison_needs_nothing_else_and_takes_names_as_text(folders, tmp_path):
    text = own(
        save_report(folders / "two", folders / "one", out=tmp_path / "page.html", title="<i>mine</i>").read_text(
            "utf-8"
        )
    )
    assert "<h1>&lt;i&gt;mine&lt;/i&gt;</h1>" in text
    assert "&lt;b&gt;$x$&lt;/b&gt;" in text
    assert NAME not in text
    assert not re.findall(r"(?:src|href)=", text)
    found = headings(text)
    assert found[:7] == [
        "Over the swept settings",
        "Over the number of workers",
        "Speed-up over one worker",
        "Progress",
        "Test accuracy over time",
        "Test accuracy over bytes",
        "What ranks spend their time on",
    ]
    assert found[7] == "All settings, the best first by test accuracy"
    assert re.fullmatch(r"For information: by time to 0\.\d+", found[8])
    assert "Bandwidth limits the speed with world_size=2: the run waits 100 % of its time for link" in text


def test_the_page_of_a_run_begins_with_its_answers(folders, tmp_path):
    page = save_report(folders / "two", out=tmp_path / "page.html")
    text, result = own(page.read_text("utf-8")), psgdsim.load_run(folders / "two")
    assert f"<dd>{100 * result.summary['final']['test_accuracy']:.1f} %</dd>" in text
    assert f"<dd>{bytes_text(result.summary['bytes']['total'])}</dd>" in text
    assert headings(text) == ["Test accuracy", "Loss", "Time of each rank", "Load of the busiest links", "Scenario"]
    short, whole = re.findall(r"<pre.*?>(.*?)</pre>", text, re.DOTALL)
    assert ("batch_size: 8" in short, "heartbeat_timeout" in short, "heartbeat_timeout" in whole) == (True, False, True)
    assert NAME not in page.read_text(encoding="utf-8").partition("</head>")[2]


BROWSER = shutil.which("chromium") or shutil.which("google-chrome")


@pytest.mark.skipif(BROWSER is None, reason="no Chromium here")
def test_a_browser_draws_the_page_without_complaint_and_offers_no_upload(folders, tmp_path):
    page = save_report(folders / "two", folders / "one", out=tmp_path / "page.html")
    quiet = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-sync"]
    options = [
        *quiet,
        "--disable-component-update",
        "--host-resolver-rules=MAP * ~NOTFOUND",
        f"--user-data-dir={tmp_path / 'profile'}",
        "--enable-logging=stderr",
    ]
    if os.geteuid() == 0:
        options.append("--no-sandbox")  # without it Chromium does not start as root
    command = isolated(BROWSER, "--headless", *options, "--virtual-time-budget=5000", "--dump-dom", page.as_uri())
    done = subprocess.run(command, capture_output=True, text=True, timeout=240, check=True)
    drawn = own(done.stdout)
    complaints = [line for line in done.stderr.splitlines() if "CONSOLE" in line and "chrome://" not in line]
    assert complaints == []  # Chromium's own pages may have some
    assert drawn.count('class="main-svg"') >= 4
    assert {*re.findall(r'data-title="(.*?)"', drawn)} == {"Download plot as a PNG", "Zoom", "Pan", "Reset axes"}
    assert f">{NAME}" not in drawn


def test_bottleneck_is_estimated_without_a_timeline():
    def run(name, accuracies, load=0.1, **seconds):
        times = {"compute": 0.0, "encode": 0.0, "transfer": 0.0, "wait": 0.0, **seconds}
        links = {"host8.down": {"nbytes": 1, "utilisation": load}}
        result = StoredRun(Path(name), {"seconds": times, "links": links, "world_size": 8, "mode": "sim"})
        losses = [2.0, 1.0] if accuracies[-1] > 0.1 else [2.0, 1e31]
        vars(result)["evals"] = {
            "test_accuracy": np.array(accuracies),
            "train_loss": np.array(losses),
            "test_loss": np.array(losses),
            "step": np.array([5, 10]),
            "model": np.zeros(2, int),
        }
        return SeedGroup({"name": name}, (result,))

    def said(*groups):
        return [what for what, _ in collect_findings(groups)]

    full = run("full", [0.8, 0.8], load=0.97, compute=1, transfer=3, wait=1)
    assert said(full) == ["The run waits 80 % of its time for link host8.down."]
    slow = run("slow", [0.8, 0.9], compute=1, transfer=3)
    assert said(slow) == [
        "The run waits 65 % of its time for latency of messages.",
        "Test accuracy still rose by 10.0 points after step 5.",
    ]
    assert said(run("idle", [0.8, 0.8], compute=1, wait=4)) == ["The run waits 70 % of its time for slower ranks."]
    assert said(run("codec", [0.8, 0.8], compute=1, encode=4)) == ["The run waits 80 % of its time for coding."]
    assert said(run("bad", [0.2, 0.1], compute=1)) == ["The training loss rose from 2 to 1e+31."]
    assert said(slow, full)[0] == (
        "Bandwidth limits the speed with full: the run waits 80 % of its time for link host8.down."
    )
    assert said(run("good", [0.8, 0.8], compute=1)) == []
