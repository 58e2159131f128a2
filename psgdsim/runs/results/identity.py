"""The fingerprint of a run: settings, input contents, mode and device kind.

Settings at their defaults are left out, so a key that a later version adds does not change a fingerprint.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any, Final

from psgdsim._version import __version__
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.output.log import warn
from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.real.launchers.torchrun import job_from_env
from psgdsim.runs.migrate.identities import has_other_object_hashes, upgrade_identity
from psgdsim.runs.results import known_plugins
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import has_noise
from psgdsim.scenario.file_digests import content_hash, has_changed
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.parts.families import FAMILY_BY_NAME, import_plugin
from psgdsim.scenario.parts.local_code import code_digest, is_local
from psgdsim.scenario.reading.inputs import PLUGIN_PREFIX, input_files, plugin_folders
from psgdsim.scenario.reading.objects import object_modules, scenario_objects
from psgdsim.scenario.reading.user_parts import local_parts

FILE: Final = "fingerprint.json"

OBJECT_PREFIX: Final = "the object given as "
"""The prefix of the input name of a Python object; `model` or `data` follows."""

LOCAL_PART_PREFIX: Final = "the code of "
"""The prefix of the input name of a part from a notebook cell or a script; the part's family and name follow."""

CODE_PREFIXES: Final = (PLUGIN_PREFIX, OBJECT_PREFIX, LOCAL_PART_PREFIX)
"""The name prefixes of the inputs that are code rather than data."""


@dataclass(frozen=True)
class RunIdentity:
    """Everything that the results of a run depend on.

    Attributes:
        settings: the scenario without default values.
        inputs: a hash of each file, folder, plugin, object and local part, keyed by the name used in the scenario.
        mode: `sim` or `real`.
        device: the kinds of device that computed; empty while unknown.
        derived: settings that were replaced when the run began, such as a measured `compute`; not in the fingerprint.
        plugin_folders: where each plugin or other module with a part was found; not in the fingerprint.
        version: the version of psgdsim that began the run, which resuming keeps; not in the fingerprint.
        job: the run's most recent torchrun job, if any; not in the fingerprint.
        probe: the `CodeProbe` of the user's code as plain data, if the run can be reused; not in the fingerprint.
    """

    settings: Mapping[str, Any]
    inputs: Mapping[str, str]
    mode: str
    device: str = ""
    derived: Mapping[str, Any] = field(default_factory=dict)
    plugin_folders: Mapping[str, str] = field(default_factory=dict)
    version: str = __version__
    job: Mapping[str, str] = field(default_factory=dict)
    probe: Mapping[str, Any] | None = None

    @property
    def requested_compute(self) -> Any:
        """The scenario's `compute` before the run replaced it by a constant."""
        return self.settings.get("compute") or Scenario.model_fields["compute"].default.document()

    @property
    def key(self) -> str:
        """A hash of everything except the device, which is known only on the machine that computes."""
        return _json_hash([self.settings, self.inputs, self.mode])

    @property
    def fingerprint(self) -> str:
        """A hash of the key and the device."""
        return _json_hash([self.key, self.device])

    def write(self, folder: Path) -> None:
        """Write `fingerprint.json` to a run folder, and remember that this user runs its plugins."""
        known_plugins.remember(self.plugin_folders)
        text = json.dumps({"fingerprint": self.fingerprint, **asdict(self)}, indent=2) + "\n"
        write_atomically(folder / FILE, lambda file: file.write(text.encode("utf-8")))

    def import_plugins(self) -> None:
        """Import all plugins that the run names, in order to execute it; warn if a local part differs."""
        self._import_modules(self._modules)
        self.warn_of_local_parts()

    def import_known_plugins(self) -> None:
        """Import those of the run's plugins that this user has run before, from the same folder."""
        self._import_modules(
            [name for name, folder in self.plugin_folders.items() if known_plugins.is_known(name, folder)]
        )

    def warn_of_local_parts(self) -> None:
        """Warn if a local part is not defined, or differs."""
        for line in (*self._missing_parts(), *self.changed_parts()):
            warn("changed-input", line)

    def require_parts(self) -> None:
        """Import all plugins that the run names, in order to execute it; also see `require_local_parts`."""
        self._import_modules(self._modules)
        self.require_local_parts()

    def require_local_parts(self) -> None:
        """Raise `ScenarioError` if a local part of the run is not defined."""
        if missing := self._missing_parts():
            raise ScenarioError("\n".join(missing))

    def changed_parts(self) -> list[str]:
        """Return a line for each local part that now has other code than at the end of the run."""
        return [
            self.describe_change(name)
            for name, part in self._local_parts().items()
            if part is not None and is_local(part) and has_changed(self.inputs, name, code_digest(part))
        ]

    def is_comparable(self, name: str) -> bool:
        """Whether this release hashes an input as the one that began the run did."""
        return not (name.startswith((OBJECT_PREFIX, LOCAL_PART_PREFIX)) and has_other_object_hashes(self.version))

    def describe_change(self, name: str) -> str:
        """Return the line for an input that is code, and whose hash is not the stored one."""
        if not self.is_comparable(name):
            return f"{name} cannot be compared with the run's, because psgdsim {self.version} hashed it differently"
        return f"{name} has changed since the run began"

    def _missing_parts(self) -> list[str]:
        return [
            f"the run's {name.removeprefix(LOCAL_PART_PREFIX)} was defined in a notebook cell or a script; "
            "expected that code to have run in this process"
            for name, part in self._local_parts().items()
            if part is None
        ]

    def _local_parts(self) -> dict[str, RegisteredPart | None]:
        """Return the part that is now registered for each of the run's local parts, by input name."""
        parts = {}
        for name in self.inputs:
            family, _, quoted = name.removeprefix(LOCAL_PART_PREFIX).rpartition(" ")
            if name.startswith(LOCAL_PART_PREFIX) and family in FAMILY_BY_NAME:
                parts[name] = FAMILY_BY_NAME[family].get(quoted.strip("'"))
        return parts

    @property
    def names_user_code(self) -> bool:
        """Whether building the run's scenario needs a plugin, an object or a local part."""
        has_objects = any(name.startswith((OBJECT_PREFIX, LOCAL_PART_PREFIX)) for name in self.inputs)
        return has_objects or bool(self._modules)

    @property
    def _modules(self) -> list[str]:
        return list(dict.fromkeys([*self.settings.get("plugins", ()), *self.plugin_folders]))

    def _import_modules(self, modules: Iterable[str]) -> None:
        for module in modules:
            folder = Path(self.plugin_folders.get(module, ""))
            if module in self.settings.get("plugins", ()):
                import_plugin(module, folder, has_objects=module in object_modules(self.settings))
            else:
                with suppress(PsgdsimError):  # the user may have registered its parts in another way
                    import_plugin(module, folder, has_objects=True)


def compute_identity(scenario: Scenario, mode: str, effective: Scenario | None = None) -> RunIdentity:
    """Read all inputs of a run that is about to start, and return the run's identity.

    The files of a real run's sites are elsewhere, and `sites.json` has their hashes. `effective` is the scenario with
    the sites that it only implies.
    """
    paths = input_files(effective or scenario, has_sites=mode == "sim")
    inputs = {name: content_hash(files) for name, files in paths.items()}
    inputs |= {f"{OBJECT_PREFIX}{key}": obj.digest for key, obj in scenario_objects(scenario).items()}
    inputs |= {f"{LOCAL_PART_PREFIX}{part.family} {part.name!r}": code_digest(part) for part in local_parts(scenario)}
    if mode == "real" and has_noise(scenario):  # a hash would confirm a guess about a client's data
        secret = {*scenario.data.sample_paths(), f"{OBJECT_PREFIX}data"}
        inputs = {name: digest for name, digest in inputs.items() if name not in secret}
    job = job_from_env(os.environ)
    return RunIdentity(non_default_settings(scenario), inputs, mode, plugin_folders=plugin_folders(scenario), job=job)


def read_identity(folder: Path) -> RunIdentity | None:
    """Return the identity stored in a run folder, or None if absent."""
    try:
        stored = upgrade_identity(json.loads((folder / FILE).read_bytes()))
        return RunIdentity(**{spec.name: stored[spec.name] for spec in fields(RunIdentity)})
    except (OSError, ValueError, LookupError, TypeError):
        return None


def device_kinds(devices: Iterable[str]) -> str:
    """Return the kinds of the devices, without device numbers.

    Example:
        >>> device_kinds(["gpu 0 (NVIDIA A100)", "gpu 1 (NVIDIA A100)", "cpu"])
        'cpu, gpu (NVIDIA A100)'
    """
    return ", ".join(
        sorted({re.sub(r"^(\w+)[^(]*", r"\1 ", device).strip() for device in {*devices} - {"", "unknown"}})
    )


def _json_hash(data: Any) -> str:
    """Return a hash of plain data; key order matters because the first pattern of a `layers` codec wins."""
    return hashlib.sha256(json.dumps(data).encode()).hexdigest()
