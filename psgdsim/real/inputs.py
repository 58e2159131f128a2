"""Compute digests of a machine's plugins, script and data, for comparison with the coordinator's."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.output.log import warn
from psgdsim.base.user_code.sources import source_files, top_level_name
from psgdsim.data.base import Dataset
from psgdsim.scenario import Scenario
from psgdsim.scenario.fields import Script
from psgdsim.scenario.file_digests import DIGEST_LENGTH, FilesByName, file_digests
from psgdsim.scenario.parts.families import add_to_sys_path
from psgdsim.scenario.reading import script_files
from psgdsim.scenario.reading.inputs import PLUGIN_PREFIX, data_files, input_files, plugin_files
from psgdsim.scenario.reading.objects import scenario_objects
from psgdsim.scenario.script import script_section

DATA_LAYOUT: Final = "the list of the data's columns and classes"
"""The name of a digest that must agree even if samples may differ: the layout gives parameters meaning."""

DATA_SIZE: Final = "the number of training samples"
"""The name of a second such digest: a rank computes all workers' weights from its local copy of the data."""

MAX_NAMED_FILES: Final = 3

InputDigests = Mapping[str, Mapping[str, str]]
"""The digest of each file of each input; the file of an input that counts as a whole has no name."""


def coordinator_digests(scenario: Scenario, dataset: Dataset, *, is_local: bool) -> InputDigests:
    """Return the digests of the inputs that must be the same everywhere; local ranks read the very same data."""
    exempt = _exempt_inputs(scenario)
    if is_local:
        return expected_plugin_digests(scenario)
    files = data_files(scenario, has_sites=False)
    digests = file_digests({name: paths for name, paths in files.items() if _normalize_name(name) not in exempt})
    digests |= {name: digest for name, digest in _dataset_digests(scenario, dataset).items() if name not in exempt}
    return {**expected_plugin_digests(scenario), **digests}


def expected_plugin_digests(scenario: Scenario) -> InputDigests:
    """Return the digests of the plugins that must be the same everywhere."""
    exempt = set(map(_normalize_name, scenario.real.may_differ))
    files = plugin_files(scenario)
    return _hash_plugins({name: paths for name, paths in files.items() if _normalize_name(name) not in exempt})


def plugin_digests(names: Collection[str]) -> InputDigests:
    """Return the digests of the named plugins on this machine, without importing any."""
    modules = {name: top_level_name(_strip_prefix(name)) for name in names}
    for module in modules.values():
        add_to_sys_path(module, [Path()])
    return _hash_plugins({name: source_files(module) for name, module in modules.items()})


def _exempt_inputs(scenario: Scenario) -> set[str]:
    """Return the names in `real.may_differ`, and warn about names that match no input."""
    names = scenario.real.may_differ
    if not names:
        return set()
    data = scenario_objects(scenario).get("data")
    paths = [*input_files(scenario, has_sites=False), *scenario.data.sample_paths()]
    known = [*dict.fromkeys(map(_normalize_name, paths)), *([data.kind] if data else [])]
    for name in names:
        if _normalize_name(name) not in known:
            warn(
                "no-effect",
                f"real.may_differ: {name} has no effect; the run's inputs are: {', '.join(known) or 'none'}",
                "real.may_differ",
            )
    return set(map(_normalize_name, names)).intersection(known)


def _normalize_name(name: str) -> str:
    return os.path.normpath(_strip_prefix(name))


def _strip_prefix(name: str) -> str:
    return name.removeprefix(PLUGIN_PREFIX).removeprefix(script_files.PREFIX)


def expected_script_digests(scenario: Scenario) -> InputDigests:
    """Return the digests of the script's inputs that must be the same everywhere."""
    exempt = _exempt_inputs(scenario)
    inputs = script_files.script_input_files(script_section(scenario))
    return file_digests({name: files for name, files in inputs.items() if _normalize_name(name) not in exempt})


def script_digests(script: Script, names: Collection[str]) -> dict[str, dict[str, str]]:
    """Return the digests of the named script inputs on this machine."""
    inputs = script_files.script_input_files(script)
    return file_digests({name: inputs.get(name, {}) for name in names})


def data_digests(scenario: Scenario, dataset: Dataset, names: Collection[str]) -> InputDigests:
    """Return the digests of the named data on this machine."""
    files = data_files(scenario, has_sites=False)
    return file_digests({name: files[name] for name in names if name in files}) | _dataset_digests(scenario, dataset)


def _dataset_digests(scenario: Scenario, dataset: Dataset) -> dict[str, dict[str, str]]:
    """Return digests of a data set's size, columns and classes, and of the data if from a plugin's object."""
    columns = () if dataset.input_scale is None else dataset.input_scale.names
    digests = {DATA_LAYOUT: hashlib.sha256(repr((columns, dataset.class_names)).encode()).hexdigest()}
    digests[DATA_SIZE] = str(dataset.epoch_samples)
    data = scenario_objects(scenario).get("data")
    if data is not None and not dataset.sites:  # the object may hold a site's samples
        digests[data.kind] = data.digest
    return {name: {"": digest[:DIGEST_LENGTH]} for name, digest in digests.items()}


def is_plugin(name: str) -> bool:
    """Whether an input is a plugin."""
    return name.startswith(PLUGIN_PREFIX)


def _hash_plugins(plugins: Mapping[str, FilesByName]) -> dict[str, dict[str, str]]:
    """Return the digests of the plugins; one whose source cannot be found is not compared."""
    return file_digests({name: files for name, files in plugins.items() if files})


class InputMismatch(NamedTuple):
    """An input that differs on a machine, and the differing files (none for an input compared as a whole)."""

    name: str
    files: list[str]

    @property
    def is_code(self) -> bool:
        """Whether the machine must be refused. A script's settings file may also be an output, so is not code."""
        if self.name.startswith(script_files.PREFIX):
            return not self.name.endswith(script_files.CONFIG_SUFFIXES)
        return is_plugin(self.name)

    @property
    def description(self) -> str:
        """A sentence that names the input and the first differing files."""
        files = ", ".join(self.files[:MAX_NAMED_FILES])
        if len(self.files) > MAX_NAMED_FILES:
            files += f" and {len(self.files) - MAX_NAMED_FILES} more"
        subject = f"{self.name} ({files})" if files else self.name
        return f"{subject} differs from the coordinator's"

    def message(self, place: str) -> str:
        """Return the description with a place and advice."""
        return f"{place}: {self.description}; {_mismatch_advice(self.name)}"


def find_mismatches(expected: InputDigests, reported: InputDigests) -> Iterator[InputMismatch]:
    """Yield each input that differs.

    Example:
        >>> list(find_mismatches({"plugin a": {"a.py": "1", "b.py": "2"}}, {"plugin a": {"a.py": "1", "b.py": "3"}}))
        [InputMismatch(name='plugin a', files=['b.py'])]
    """
    for name in sorted(expected.keys() & reported.keys()):
        files = {file for file, _ in expected[name].items() ^ reported[name].items()}
        if files:
            yield InputMismatch(name, [] if "" in files else sorted(files))


def _mismatch_advice(name: str) -> str:
    if name == DATA_LAYOUT:
        return "the parameters then mean other things there; copy the files, or let data.sites reconcile them"
    if name == DATA_SIZE:
        return "`epochs` and weights count the coordinator's samples; copy the files, or set data.sites"
    return f"copy it there, or add {_strip_prefix(name)} to real.may_differ if that is meant"
