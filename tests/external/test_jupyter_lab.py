"""What a person sees in JupyterLab."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest
from harness import jupyter_lab
from harness.isolation import isolated


@pytest.mark.skipif(jupyter_lab.BROWSER is None, reason="no Chromium here")
def test_a_notebook_shows_progress_and_each_kind_of_result(tmp_path):
    pytest.importorskip("playwright")
    subprocess.run(isolated(sys.executable, jupyter_lab.__file__, tmp_path), check=True, timeout=280)
    seen = json.loads((tmp_path / "seen.json").read_text())
    assert re.fullmatch(r"\d+ s  2/3  .* left", seen["progress"]["text"].strip())
    assert seen["sweep"]["text"].lstrip().startswith("skipped name=thrice, world_size=2")  # the progress is gone
    assert [row[0] for row in seen["sweep"]["table"]] == ["name", jupyter_lab.LABEL, jupyter_lab.LABEL, "thrice"]
    assert {"speed-up", "samples/s", "sent"} <= {*seen["comparison"]["table"][0]}
    assert ["steps", "4, ended by max_steps"] in seen["run"]["table"]
    assert "reusing its finished simulation" in seen["again"]["text"]
    assert seen["speedup"]["images"] == seen["again"]["images"] == 1
    assert seen["explanation"]["table"][0] == ["share", "steps dominated", "cause"]
    assert "\n  latency: 5 ms\n" in seen["scenario"]["text"]
    assert "winner" in seen["plan"]["table"][0]
    _place, _line, message = seen["error"]["text"].strip().splitlines()
    assert message.startswith("ScenarioError: override topology.latency: expected a time")
    assert {"compare", "explain"} <= {*seen["completions"]}
    assert "Any" not in seen["completions"]
