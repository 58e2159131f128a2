"""docs/reference/ is what `make reference` writes today."""

from __future__ import annotations

import importlib.util
import re
from pathlib import Path

SCRIPT = Path(__file__).parents[2] / "docs" / "make_reference.py"
NO_PARTS = ("python.md", "commands.md", "engines.md", "keys.md", "limits.md", "names.md", "warnings.md")


def test_the_reference_is_up_to_date(monkeypatch):
    monkeypatch.syspath_prepend(SCRIPT.parent)
    spec = importlib.util.spec_from_file_location("make_reference", SCRIPT)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    pages = module.pages()
    files = set(module.FOLDER.glob("*.md"))
    written = {file.name: file.read_text(encoding="utf-8") for file in files}
    assert written == pages, "run `make reference`"
    parts = {name: text for name, text in pages.items() if name not in NO_PARTS}
    anchors = {(name, link) for name, text in parts.items() for link in re.findall(r"^## (\w+)$", text, re.MULTILINE)}
    linked = re.findall(r"\]\((\w+\.md)#(\w+)\)", pages["README.md"])
    assert anchors == set(linked)
