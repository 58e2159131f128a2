"""Import the user's modules again after an edit, so that the running code matches the files.

An edited module is dropped and imported into a new namespace. `importlib.reload` would reuse the old namespace, and so
change the globals of functions that the user still holds, such as the functions of an object given as `model=`.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Iterable
from types import ModuleType
from typing import Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.log import logger
from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.base.user_code import edits
from psgdsim.base.user_code.sources import module_path, top_level_name
from psgdsim.scenario.parts.families import FAMILY_BY_NAME, import_plugin, registered_parts
from psgdsim.scenario.parts.local_code import unpin_digests


class _DroppedModule(NamedTuple):
    """A module that awaits the next import, and the parts that the module had registered."""

    module: ModuleType
    parts: list[RegisteredPart]


_dropped: Final[dict[str, _DroppedModule]] = {}


def prefer_plugins(plugins: Iterable[str]) -> None:
    """Let plugins reclaim part names from notebook cells, as on the first import."""
    tops = set(map(top_level_name, plugins))
    for part in registered_parts() if tops else ():
        if part.hidden is not None and top_level_name(part.hidden.home) in tops:
            FAMILY_BY_NAME[part.family].restore(part.hidden)


def drop_edited(plugins: Iterable[str], settings: object) -> set[str]:
    """Unload the edited modules among `plugins` and the modules a raw scenario may need; return the names.

    All are dropped before any is imported, because an edit may have moved a part between modules.
    """
    parts = [part for part in registered_parts() if part.home]
    homes = set(map(top_level_name, _modules_to_check(parts, settings)))
    tops = set(map(top_level_name, plugins)) | {home for home in homes if not edits.is_file_missing(home)}
    edited = {unit for top in tops for unit in edits.edited_modules(top)}
    for top in edited:
        _keep_findable(top)
        edits.remove_old_bytecode(top)
    names = {name for name in list(sys.modules) if top_level_name(name) in edited} if edited else set()
    for name in names:
        _dropped[name] = _DroppedModule(sys.modules.pop(name), [part for part in parts if part.home == name])
    for part in parts:
        if part.home in names or _is_stale_part(part):
            FAMILY_BY_NAME[part.family].unregister(part.name)
    return names


def _modules_to_check(parts: Collection[RegisteredPart], settings: object) -> set[str]:
    """Return the modules whose parts a scenario names, and the modules that may have got a new part.

    Other modules are skipped, because checking a module reads all files of the package.
    """
    words = _words_in_repr(settings) if parts else set()
    named = {part.home for part in parts if part.name in words}
    others = {part.home for part in parts} - named
    return named | set(filter(edits.is_file_edited, others))


def _words_in_repr(settings: object) -> set[str]:
    return set(re.findall(r"\w+", repr(settings)))


def _is_stale_part(part: RegisteredPart) -> bool:
    """Whether the user has reloaded a part's module, and the reload did not register the part."""
    spec = edits.imported_spec(part.home)
    return spec is not None and spec is not part.origin and not getattr(spec, "_initializing", False)


def _keep_findable(top: str) -> None:
    """Put a module's folder on the search path; the module may have been found in an earlier working directory."""
    place = module_path(top)
    if place is not None and place.exists() and str(place.parent) not in sys.path:
        sys.path.append(str(place.parent))


def import_dropped(fresh: Collection[str], settings: object) -> list[str]:
    """Import the dropped modules that had registered parts, and say which modules have been reloaded.

    Args:
        fresh: the modules that have just been dropped. Others have failed before, and wait until needed.
        settings: the raw scenario with the overrides. A module is needed if the scenario names a part from that module.

    Returns:
        The errors of the needed modules.
    """
    errors = []
    for name, dropped in sorted(_dropped.items()):
        is_needed = _is_needed(dropped, settings)
        if is_needed or (dropped.parts and name in fresh):  # a helper comes back with the module that imports it
            try:
                import_plugin(name, has_objects=True)  # like a module of objects, it may be a script
            except PsgdsimError as error:
                if is_needed:
                    errors.append(str(error))
    _finish_reload(fresh)
    return errors


def _is_needed(dropped: _DroppedModule, settings: object) -> bool:
    """Whether a scenario names a part of a dropped module that no other code has registered since."""
    missing = {part.name for part in dropped.parts if part.name not in FAMILY_BY_NAME[part.family]}
    return bool(missing) and not missing.isdisjoint(_words_in_repr(settings))


def _finish_reload(fresh: Collection[str]) -> None:
    """Rebind the modules that were imported again, and log them, except helpers that a function imported."""
    back = {name: _dropped.pop(name) for name in list(_dropped) if name in sys.modules}
    for name, dropped in back.items():
        _rebind_in_main(dropped.module, sys.modules[name])
    if tops := {top_level_name(name) for name, dropped in back.items() if dropped.parts or name in fresh}:
        logger.info(f"reloaded after an edit: {', '.join(sorted(tops))}")


def _rebind_in_main(old: ModuleType, new: ModuleType) -> None:
    """Let the variables of the notebook or script refer to a module's new version, as after `importlib.reload`."""
    variables = vars(sys.modules["__main__"])
    variables.update({name: new for name, value in variables.items() if value is old})
    unpin_digests()  # a local part may read the module through such a variable
