"""The parts of a `script` section that depend on the scenario's file: the folder, and how arguments are written."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from psgdsim.scenario.yaml.document import YamlDocument

_WORD: Final = re.compile(r"[^\s,\]]+")


def read_script_as_written(document: YamlDocument, folder: Path | None) -> None:
    """Find the script beside the scenario's file, and keep arguments such as `1e3`, `007` and `true` as written."""
    section = document.data.get("script")
    if not isinstance(section, dict):
        return
    path = section.get("path")
    if isinstance(path, str) and folder is not None and not _is_file(Path(path)) and _is_file(folder / path):
        section["path"] = str(folder / path)
    if isinstance(section.get("args"), list):
        section["args"] = [_original_arg_text(document, i, value) for i, value in enumerate(section["args"])]


def _original_arg_text(document: YamlDocument, index: int, value: object) -> object:
    is_converted = value is None or isinstance(value, int | float)
    return (is_converted and document.word_at(("script", "args", index), _WORD)) or value


def _is_file(path: Path) -> bool:
    try:
        return path.is_file()
    except (OSError, ValueError):
        return False
