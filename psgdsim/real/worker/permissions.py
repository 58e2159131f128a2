"""The limits that a worker's owner sets for the coordinator: which scenario runs, and which files a site reads."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import SiteError, format_count, format_value
from psgdsim.base.system import shell
from psgdsim.base.user_code.sources import is_users, module_path, top_level_name
from psgdsim.scenario.examples import examples, papers_folder
from psgdsim.scenario.file_digests import find_files
from psgdsim.scenario.load import dump, load
from psgdsim.scenario.parts.families import add_to_sys_path, import_installed_plugins
from psgdsim.scenario.reading.user_parts import all_part_specs, with_all_plugins
from psgdsim.scenario.schema import NULL_IN_REAL_MODE, Scenario
from psgdsim.scenario.site_keys import with_implied_sites
from psgdsim.scenario.yaml.document import KeyPath, path_text
from psgdsim.scenario.yaml.reader import parse

_FREE_REAL_KEYS: Final = ("processes", "servers", "host", "port", "heartbeat_timeout", "join_timeout", "restarts")
_FREE_KEYS: Final = frozenset({("name",), ("sweep",), *(("real", key) for key in _FREE_REAL_KEYS)})
"""The keys in which a run may differ from the pinned scenario; none changes what a worker reads or sends."""


@dataclass(frozen=True)
class WorkerPermissions:
    """The options of `psgdsim worker` that limit the coordinator.

    Attributes:
        pinned_file: the only scenario that the worker runs. A site may read everything that this file names.
        allowed: the files, folders, modules and hub models that a site may read besides its working folder.
    """

    pinned_file: str = ""
    allowed: Sequence[str] = ()

    def read_pinned(self) -> dict[str, Any]:
        """Return the pinned scenario as a coordinator would send it; raise `ScenarioError` if it is not valid."""
        scenario = with_all_plugins(with_implied_sites(load(self.pinned_file)))
        return {**parse(dump(scenario), self.pinned_file).data, **dict.fromkeys(NULL_IN_REAL_MODE)}

    def check_pinned(self, text: str) -> None:
        """Raise `SiteError` if the coordinator's scenario is not the pinned one; nothing that it names is touched."""
        for path, own, other in _differences(self.read_pinned(), _raw_scenario(text)):
            public = f"{path_text(path)}: differs from the scenario that the worker has pinned with --scenario"
            values = f"{self.pinned_file} has {format_value(own)}, and the coordinator {format_value(other)}"
            raise SiteError(public, f"{public}: {values}")

    def check_plugins(self, text: str) -> None:
        """Raise `SiteError` if the coordinator's scenario would import a module that a site has not allowed."""
        import_installed_plugins()
        for module in _raw_scenario(text).get("plugins") or ():
            top = top_level_name(str(module))
            if module in sys.modules or module in self.allowed or top in self.allowed:
                continue
            add_to_sys_path(top, [Path()])
            place = module_path(top)
            # A library is not part of the study, even if the site's environment lies in its working folder.
            if place is not None and not (is_users(top) and self.covers(place)):
                raise _refusal(f"the module {module}", top)

    def check_files(self, scenario: Scenario, site: str) -> None:
        """Raise `SiteError` if a scenario names a file that the site has not allowed."""
        for name in scenario.model.build().setup.sources:
            # The site's cache and its login may give access to private models.
            if not os.path.lexists(name) and name not in self.allowed:
                raise _refusal(f"the model {name}", name)
        for name in site_inputs(scenario, site):
            # The name comes first, so that the answer does not tell whether such a file exists.
            if not self.covers(Path(name)):
                raise _refusal(name, name)
            for file in find_files(name).values():
                if not self.covers(file):
                    raise _refusal(f"a file or a link in {name}", str(file.resolve().parent))

    def covers(self, path: Path) -> bool:
        """Whether a path lies in an allowed place. Hidden files do not count: a home directory has keys in them."""
        target = _real_path(path)
        return any(
            target.is_relative_to(root) and not any(part.startswith(".") for part in target.relative_to(root).parts)
            for root in self._roots
        )

    @cached_property
    def _roots(self) -> list[Path]:
        bundled = [papers_folder().with_name("sites")] if examples() else []
        return [_real_path(place) for place in (Path(), *map(Path, self.allowed), *bundled)]


def site_inputs(scenario: Scenario, site: str) -> list[str]:
    """Return the files, folders, patterns and hub models that a site's worker reads, as the scenario names them."""
    specs = all_part_specs(scenario.model_copy(update={"data": scenario.data.at_site(site)}))
    paths = [path for spec in specs for path in spec.paths()]
    return list(dict.fromkeys([*paths, *scenario.model.build().setup.sources]))


def describe_inputs(scenario: Scenario, site: str) -> str:
    """Return the line that tells a site's owner what the worker reads."""
    names = [*map(_with_file_count, site_inputs(scenario, site))]
    names += [f"the module {module}" for module in scenario.plugins]
    return f"site {site} reads {', '.join(names) or 'no file'}"


def _with_file_count(name: str) -> str:
    files = find_files(name)
    return name if "" in files or not files else f"{name} ({format_count(len(files), 'file')})"


def _real_path(path: Path) -> Path:
    return Path(os.path.realpath(os.path.expanduser(path)))  # noqa: PTH111 - that of Path fails for an unknown user


def _refusal(subject: str, allowance: str) -> SiteError:
    public = f"the scenario names {subject}, which is hidden, or lies or links outside the site's working folder"
    advice = f"to permit it, add --allow {shell.quote(allowance)}, or --scenario with the file that you have checked"
    return SiteError(f"{public}; the site's owner can permit it with --allow", f"{public}, {Path.cwd()}; {advice}")


def _raw_scenario(text: str) -> Mapping[str, Any]:
    """Return a coordinator's scenario as plain data; `include` and other spellings could hide files and plugins."""
    data: Mapping[str, Any] = parse(text, "the coordinator's scenario").data
    for key in data.keys() - Scenario.model_fields.keys():
        raise SiteError(f"the coordinator's scenario: expected only resolved keys; got {format_value(key)}")
    return data


def _differences(own: Any, other: Any, path: KeyPath = ()) -> Iterator[tuple[KeyPath, Any, Any]]:
    """Yield the path and both values of each key in which two raw scenarios differ."""
    if path in _FREE_KEYS:
        return
    if isinstance(own, Mapping) and isinstance(other, Mapping):
        for key in {**own, **other}:
            yield from _differences(own.get(key), other.get(key), (*path, key))
    elif own != other:
        yield path, own, other
