"""The families of parts that a scenario can name, both built in and from installed plugins."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Final

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.parts.registry import PartRegistry, RegisteredPart
from psgdsim.base.user_code import edits
from psgdsim.codecs.base import codecs
from psgdsim.core.compute_times import compute_times
from psgdsim.core.metrics.base import metrics
from psgdsim.core.optimizers import optimizers, schedules
from psgdsim.data.base import datasets, partitions
from psgdsim.data.blocks.assignment import assignments
from psgdsim.models.base import models
from psgdsim.scenario.disturbances import (
    change_kinds,  # noqa: F401 - they register the built-in kinds
    fault_kinds,  # noqa: F401 - they register the built-in kinds
)
from psgdsim.scenario.disturbances.changes import changes
from psgdsim.scenario.disturbances.faults import faults
from psgdsim.strategies.base import strategies
from psgdsim.strategies.coded.codes.registry import codes
from psgdsim.strategies.common.aggregation import aggregations
from psgdsim.strategies.common.attacks import attacks
from psgdsim.strategies.delay_compensation import delay_compensations
from psgdsim.strategies.federated.selection import client_selections
from psgdsim.topologies.base import topologies

FAMILIES: Final[dict[str, PartRegistry]] = {
    "models": models,
    "datasets": datasets,
    "partitions": partitions,
    "strategies": strategies,
    "delay_compensations": delay_compensations,
    "aggregations": aggregations,
    "client_selections": client_selections,
    "codes": codes,
    "assignments": assignments,
    "codecs": codecs,
    "optimizers": optimizers,
    "schedules": schedules,
    "topologies": topologies,
    "compute": compute_times,
    "changes": changes,
    "faults": faults,
    "attacks": attacks,
    "metrics": metrics,
}
"""Every family, by the name shown in `psgdsim list`."""

FAMILY_BY_PRODUCT: Final[dict[type, PartRegistry]] = {family.product: family for family in FAMILIES.values()}
"""The family for each product class; a parameter annotated with such a class is a nested spec."""

FAMILY_BY_NAME: Final[dict[str, PartRegistry]] = {family.name: family for family in FAMILIES.values()}
"""Every family, by the name in `RegisteredPart.family`."""

ENTRY_POINT_GROUP: Final = "psgdsim.plugins"

_importing: Final = ContextVar("importing", default="")
"""The module that is being imported for its objects."""

_imported_plugins: Final[set[str]] = set()


def import_plugin(module: str, folder: Path | None = None, *, has_objects: bool = False) -> None:
    """Import a module that registers parts.

    Args:
        module: the module's name.
        folder: a folder to search if the module is not installed; the working directory is also searched.
        has_objects: whether the module is imported for its model or data. The module may then be a script, which sees
            no command-line arguments, and must not start runs.

    Raises:
        PsgdsimError: the module cannot be imported; the message names the reason.
    """
    _imported_plugins.add(module)
    try:
        if not (has_objects and module == script_name()):
            add_to_sys_path(module, (folder, Path()))
            with (
                _unregister_on_error(),
                edits.recording_import(module),
                _import_scope(module) if has_objects else nullcontext(),
            ):
                importlib.import_module(module)
    except PsgdsimError:
        raise
    except (Exception, SystemExit) as error:
        advice = "; is it installed, or beside the scenario?" if isinstance(error, ModuleNotFoundError) else ""
        raise PsgdsimError(f"cannot import {module!r}: {type(error).__name__}: {error}{advice}") from error


def has_imported_plugins() -> bool:
    """Return whether this process has run any code that a scenario, an option or an installed package names."""
    return bool(_imported_plugins)


def registered_parts() -> list[RegisteredPart]:
    """Return the parts of all families that are not built in."""
    return [part for family in FAMILIES.values() for part in family if not part.is_built_in]


@contextmanager
def _unregister_on_error() -> Iterator[None]:
    """If an import fails, remove the parts that the module has already registered."""
    before = set(registered_parts())
    try:
        yield
    except BaseException:
        for part in set(registered_parts()) - before:
            if part.home not in sys.modules:
                FAMILY_BY_NAME[part.family].unregister(part.name)
        raise


@contextmanager
def _import_scope(module: str) -> Iterator[None]:
    token, arguments, sys.argv = _importing.set(module), sys.argv, [module]
    try:
        yield
    finally:
        sys.argv = arguments
        _importing.reset(token)


def refuse_during_import() -> None:
    """Raise `ScenarioError` if a script starts a run while it is imported for its objects; that might never end."""
    if module := _importing.get():
        raise ScenarioError(f'{module} starts a run when it is imported; move that under if __name__ == "__main__":')


def script_name() -> str | None:
    """Return the name by which another process imports the running script; None in a notebook, for example."""
    main = vars(sys.modules["__main__"])
    file = Path(main.get("__file__") or "")
    name = getattr(main.get("__spec__"), "name", file.stem)
    return name if file.suffix == ".py" and all(map(str.isidentifier, name.split("."))) and name != "__main__" else None


def plugin_module(module: str) -> ModuleType | None:
    """Return a plugin that has been imported; the running script stands for itself."""
    return sys.modules.get("__main__" if module == script_name() else module)


def add_to_sys_path(module: str, folders: Iterable[Path | None]) -> None:
    """Append the module's folder to `sys.path`, so that the processes of a real run find the module too."""
    top = module.partition(".")[0]
    if module not in sys.modules:
        importlib.invalidate_caches()  # its file may be newer than Python's listing of the folder
    if top in sys.modules or importlib.util.find_spec(top) is not None:
        return
    for folder in folders:
        if folder is not None and is_in_folder(module, folder):
            sys.path.append(str(folder.resolve()))
            return


def is_in_folder(module: str, folder: Path) -> bool:
    """Return whether a folder has the file or the package of a module."""
    top = module.partition(".")[0]
    return (folder / f"{top}.py").is_file() or (folder / top).is_dir()


@cache
def import_installed_plugins() -> None:
    """Import the modules that installed packages name in the entry-point group `psgdsim.plugins`, once.

    Raises:
        PsgdsimError: a module cannot be imported.
    """
    from importlib.metadata import entry_points

    for entry_point in entry_points(group=ENTRY_POINT_GROUP):
        import_plugin(entry_point.module)
