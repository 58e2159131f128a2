"""Find a script's files without running the script."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from psgdsim.base.errors import ScenarioError, closest_name
from psgdsim.base.libraries import torch_versions
from psgdsim.base.user_code.sources import module_path, source_files_at, top_level_name
from psgdsim.scenario.fields import Script
from psgdsim.scenario.file_digests import FilesByName

PREFIX: Final = "script "
"""The prefix of a script's files among the inputs of a run."""

RECORD_FILE: Final = "record.json"

CONFIG_SUFFIXES: Final = (".yaml", ".yml", ".toml", ".json", ".gin", ".ini", ".cfg")
"""An argument that names a Python file, or a file with one of these endings, is part of the script."""

_QUOTED_SOURCE: Final = re.compile(rb"""["']([\w./-]+\.py)["']""")


def check(script: Script) -> None:
    """Raise `ScenarioError` if a script cannot be started."""
    if lack := torch_versions.unmet_requirement():
        raise ScenarioError(f"script: {lack}")
    if script.path is not None and locate_script(script) is None:
        path = Path(script.path)
        meant = closest_name(path.name, [file.name for file in path.parent.glob("*.py")])
        hint = f"; did you mean {meant!r}?" if meant else ""
        raise ScenarioError(f"script.path: expected a file, here or beside the scenario's; got {script.path!r}{hint}")
    if locate_script(script) is None:
        raise ScenarioError(f"script.module: expected a module that is installed, or here; got {script.module!r}")


def script_input_files(script: Script) -> dict[str, FilesByName]:
    """Return a script's code and local imports, and the config files among the arguments, by input name."""
    if script.record is not None:
        path = Path(script.record)
        return {f"{PREFIX}record": {"": path / RECORD_FILE if path.is_dir() else path}}
    home = locate_script(script)
    code = {} if home is None else source_files_at(home) | {str(file): file for file in _quoted_sources(home)}
    return {PREFIX + script.name: code} | {PREFIX + str(file): {"": file} for file in _argument_files(script)}


def locate_script(script: Script) -> Path | None:
    """Return the file of a script, or the file or folder of its top-level module; None if that is missing."""
    if script.path is not None:
        return Path(script.path) if os.path.isfile(script.path) else None  # noqa: PTH113 - any text, without an error
    top = top_level_name(script.name)
    return next((place for place in (Path(top), Path(f"{top}.py")) if place.exists()), None) or module_path(top)


def _quoted_sources(home: Path) -> Iterator[Path]:
    """Yield the source files that a script names in quotation marks, as for `exec`."""
    names = _QUOTED_SOURCE.findall(home.read_bytes()) if home.is_file() else []
    return filter(Path.is_file, (Path(name.decode()) for name in names))


def _argument_files(script: Script) -> Iterator[Path]:
    names = (argument.rpartition("=")[2] for argument in script.args)
    return (Path(name) for name in names if name.endswith((".py", *CONFIG_SUFFIXES)) and os.path.isfile(name))  # noqa: PTH113 - as above
