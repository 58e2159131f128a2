"""The files that a scenario reads: data, plugins and script. `file_digests` compares the files."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from psgdsim.base.user_code.sources import is_users, module_path, source_files, top_level_name
from psgdsim.data.hold_out import HoldOut
from psgdsim.data.reading.published_splits import find_test_file
from psgdsim.scenario.building.model import model_files
from psgdsim.scenario.building.tokenizer import model_tokenizer_files
from psgdsim.scenario.file_digests import FilesByName, find_files, name_input_files
from psgdsim.scenario.reading import script_files
from psgdsim.scenario.reading.user_parts import all_part_specs, unlisted_modules
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import DataSpec

PLUGIN_PREFIX: Final = "plugin "
"""The prefix before a plugin's module name in the list of inputs."""


def input_files(scenario: Scenario, *, has_sites: bool = True) -> dict[str, FilesByName]:
    """Return the files of each input, keyed by the path as written, by `script PATH` or by `plugin NAME`.

    Args:
        scenario: the scenario.
        has_sites: whether this process reads the files of the data's sites, as a simulation does.
    """
    paths = data_files(scenario, has_sites=has_sites)
    if scenario.script is not None:
        paths |= script_files.script_input_files(scenario.script)
    return dict(sorted(paths.items())) | plugin_files(scenario)


def data_files(scenario: Scenario, *, has_sites: bool = True) -> dict[str, FilesByName]:
    """Return the files of each input that is no code, keyed by the path as written in the scenario."""
    data, names = scenario.data, [path for spec in all_part_specs(scenario) for path in spec.paths()]
    if data.sites:
        names = [name for name in names if name not in data.sample_paths()]
        names += [path for site in data.sites if has_sites for path in data.at_site(site).sample_paths()]
    else:
        names += _test_file_beside(data)
    paths = {name: find_files(name) for name in (*names, *map(str, model_tokenizer_files(scenario)))}
    return paths | {name: name_input_files(name, files) for name, files in model_files(scenario).items()}


def _test_file_beside(data: DataSpec) -> list[str]:
    """Return the file that the data tests with although the scenario does not name it, if there is one."""
    keys = data.parameters
    if data.kind not in ("table", "chat"):
        return []
    if not HoldOut(keys["test_share"], keys["hold_out"]).looks_beside(keys["path"], keys["test_path"]):
        return []
    file = find_test_file(Path(keys["path"]))
    return [] if file is None else [file.as_posix()]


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
