"""The files that a scenario reads: data, plugins and script. `file_digests` compares the files."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from psgdsim.base.user_code.sources import is_users, module_path, source_files, top_level_name
from psgdsim.data.reading.files import is_visible
from psgdsim.scenario.building.model import model_files
from psgdsim.scenario.file_digests import FilesByName, name_input_files
from psgdsim.scenario.reading import script_files
from psgdsim.scenario.reading.user_parts import all_part_specs, unlisted_modules
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import DataSpec, PartSpec

PLUGIN_PREFIX: Final = "plugin "
"""The prefix before a plugin's module name in the list of inputs."""

_PATH_KEY: Final = re.compile(r"(.*_)?(path|file|folder|dir|directory|tokenizer)s?")
_RESULT_MARKERS: Final = frozenset({"fingerprint.json", "link_series.csv", "sweep.csv"})
"""Files that mark a folder as results rather than input, even inside the data folder."""


def input_files(scenario: Scenario) -> dict[str, FilesByName]:
    """Return the files of each input, keyed by the path as written, by `script PATH` or by `plugin NAME`."""
    paths = data_files(scenario)
    if scenario.script is not None:
        paths |= script_files.script_input_files(scenario.script)
    return dict(sorted(paths.items())) | plugin_files(scenario)


def data_files(scenario: Scenario) -> dict[str, FilesByName]:
    """Return the files of each input that is no code, keyed by the path as written in the scenario."""
    paths = {path: _find_files(path) for spec in all_part_specs(scenario) for path in _path_parameters(spec)}
    return paths | {name: name_input_files(name, files) for name, files in model_files(scenario).items()}


def plugin_files(scenario: Scenario) -> dict[str, FilesByName]:
    """Return the source files of each plugin, keyed by `plugin NAME`."""
    specs = all_part_specs(scenario)
    modules = set(map(top_level_name, (*scenario.plugins, *(spec.part.module for spec in specs))))
    sources = {module: source_files(module) for module in modules - {"psgdsim", "__main__"}}
    covered = {file for files in sources.values() for file in files.values()}
    for module in set(map(top_level_name, unlisted_modules(scenario))) - modules:  # registered another module's factory
        files = source_files(module) if is_users(module) else {}
        if not covered.issuperset(files.values()):
            sources[module] = files
    return {PLUGIN_PREFIX + module: sources[module] for module in sorted(sources)}


def plugin_folders(scenario: Scenario) -> dict[str, str]:
    """Return the folder from which each plugin was imported, and each other module that has registered a part."""
    places = {
        module: module_path(top_level_name(module)) for module in (*scenario.plugins, *unlisted_modules(scenario))
    }
    return {module: str(place.parent) for module, place in places.items() if place is not None}


def _path_parameters(spec: PartSpec) -> Iterator[str]:
    """Yield the parameters of a part that name files; a plugin's data set may use any parameter name."""
    is_foreign_data = isinstance(spec, DataSpec) and not spec.part.is_built_in
    for key, value in spec.parameters.items():
        for item in value if isinstance(value, list | tuple) else [value]:
            is_text = isinstance(item, str | Path) and str(item)
            if is_text and (_PATH_KEY.fullmatch(key) or (is_foreign_data and _is_named_file(str(item)))):
                yield str(item)


def _is_named_file(text: str) -> bool:
    return any(map(str.isalnum, text)) and os.path.exists(text)  # noqa: PTH110 - any text, without an error


def _find_files(text: str) -> FilesByName:
    """Return the regular files at a path or pattern. Pipes are excluded because they can be read only once."""
    path = os.path.expanduser(text)  # noqa: PTH111 - likewise
    if os.path.isdir(path):  # noqa: PTH112 - likewise
        return {file.relative_to(path).as_posix(): file for file in _walk_files(Path(path))}
    if os.path.isfile(path):  # noqa: PTH113 - likewise
        return {"": Path(path)}
    matches = [] if "\0" in path else map(Path, glob.glob(path))  # noqa: PTH207 - the pattern may be absolute
    return {file.name: file for file in matches if file.is_file()}


def _walk_files(top: Path) -> Iterator[Path]:
    seen = set[Path]()
    for folder, below, names in os.walk(top, followlinks=True):
        place = Path(folder).resolve()
        if place in seen or (seen and _RESULT_MARKERS.intersection(names)):
            below.clear()
            continue
        seen.add(place)
        below[:] = sorted(name for name in below if is_visible(name) and name != "__pycache__")
        yield from filter(Path.is_file, (Path(folder, name) for name in names if is_visible(name)))
