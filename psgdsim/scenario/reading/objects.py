"""A model and data that are given as Python objects, and the kinds that stand for them in a scenario.

An object that is a top-level name of a module has the kind `MODULE.NAME`, and its module is among the `plugins`, so
every process finds it. Any other has the kind `ANONYMOUS`, and exists only in the process that was given it.
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, fields, replace
from functools import cached_property
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from psgdsim.base import edits
from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.errors import ScenarioError, shown
from psgdsim.base.log import logger, warn
from psgdsim.base.names import each_name, key_of, plain
from psgdsim.base.sources import top_of
from psgdsim.data.base import Dataset, DatasetPart, datasets
from psgdsim.models.base import Model, models
from psgdsim.models.tuning import Tuning
from psgdsim.scenario.parts.families import plugin_module, refuse_during_import, script_name
from psgdsim.scenario.parts.local_code import hold_object, object_digest
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PARTITION

ANONYMOUS: Final = "<object>"

MAX_READINGS: Final = 8

_FAMILIES: Final = {"model": models, "data": datasets}
_TYPES: Final[dict[str, tuple[type, ...]]] = {"model": (Model,), "data": (DatasetPart, Dataset)}
_COMMON: Final = {"model": [*(each.name for each in fields(Tuning)), "outputs_last"], "data": [PARTITION]}
_GUARDS: Final = ("__name__ == '__main__'", "'__main__' == __name__")

Data = DatasetPart | Dataset


class MissingObjects(ScenarioError):
    """A scenario was run with objects that cannot be imported, and is read without them."""


@dataclass(frozen=True, eq=False)
class Given:
    """A model or data set passed in Python. This wrapper is the factory of the object's kind."""

    value: Any = field(repr=False)
    kind: str

    def __eq__(self, other: object) -> bool:
        """Whether both are the same object, so that two readings of a scenario are equal."""
        return isinstance(other, Given) and other.value is self.value

    def __hash__(self) -> int:
        return id(self.value)

    def __call__(self) -> Any:
        """Return the object as the product of its family."""
        value = self.value
        hold_object(value)
        return DatasetPart(lambda _: value) if isinstance(value, Dataset) else value

    @cached_property
    def digest(self) -> str:
        """A hash of the object's code and values at the first access; see `object_digest`."""
        return object_digest(self.value)


Objects = Mapping[str, Given]
"""The objects of a scenario, by their keys `model` and `data`."""


@dataclass(frozen=True)
class WithObjects:
    """The source of a scenario, and the objects that take the place of its model and data.

    Attributes:
        notes: one line for each kind that an object has replaced in the loads so far.
        readings: an ordered set of lines that say how these loads interpreted presets and overrides.
    """

    source: Any
    objects: Objects
    notes: list[Diagnostic] = field(default_factory=list)
    readings: dict[str, None] = field(default_factory=dict)

    def say_readings(self) -> None:
        """Log the first few interpretations; a sweep may have one for each value."""
        for line in list(self.readings)[:MAX_READINGS]:
            logger.info(Diagnostic("spelling", line))

    def put_into(self, data: dict[str, Any]) -> None:
        """Write the objects' kinds into a raw scenario; a replaced kind keeps only family-wide keys."""
        for key, given in self.objects.items():
            section = data[key] if isinstance(data.get(key), dict) else {}
            kind = section.get("kind", given.kind)
            if kind not in (given.kind, ANONYMOUS):
                section = {name: value for name, value in section.items() if _is_common(key, name)}
                if (note := f"{key}: the object given as {key}= replaces the scenario's {kind!r}") not in self.notes:
                    self.notes.append(Diagnostic("replaced-setting", note))
            data[key] = {"kind": given.kind} | {name: value for name, value in section.items() if name != "kind"}

    def complete(self, data: dict[str, Any]) -> None:
        """After the overrides, restore the kinds that they have removed, and add the objects' modules to `plugins`.

        Raises:
            ScenarioError: an override has changed the kind of an object, or the scenario needs one that is not given.
        """
        if missing := [key for key in _FAMILIES if _kind(data, key) == ANONYMOUS and key not in self.objects]:
            arguments = ", ".join(f"{key}=..." for key in missing)
            raise MissingObjects(
                f"{' and '.join(missing)}: given in Python, and not importable; pass {arguments} again, to "
                "psgdsim.run, resume, save_model, explanations.what_if or RunResult.module"
            )
        for key, given in self.objects.items():
            if isinstance(data[key], dict) and (kind := data[key].setdefault("kind", given.kind)) != given.kind:
                raise ScenarioError(f"{key}.kind: expected no change of it together with {key}=; got {shown(kind)}")
            module, listed = given.kind.rpartition(".")[0], data.get("plugins", [])
            if module and isinstance(listed, list | tuple) and module not in listed:
                data["plugins"] = [*listed, module]


def _is_common(key: str, name: object) -> bool:
    """Whether every model, or every data set, has the parameter `name`."""
    others = {plain(other): key_of(meaning) for other, meaning in each_name(_FAMILIES[key].names.keys)}
    return plain(str(others.get(plain(name)) or name).partition(".")[0]) in map(plain, _COMMON[key])


def held_objects(source: object) -> dict[str, Given]:
    """Return the objects that only a `Scenario` itself can supply, because nothing can import them."""
    found = objects_of(source) if isinstance(source, Scenario) else {}
    return {key: replace(given) for key, given in found.items() if given.kind == ANONYMOUS}  # a copy is hashed anew


def given_objects(model: object, data: object) -> dict[str, Given]:
    """Return the arguments `model=` and `data=` that are not None, with their kinds.

    Raises:
        ScenarioError: an argument has the wrong type, or this process is importing the module of an object.
    """
    refuse_during_import()
    values = {key: value for key, value in (("model", model), ("data", data)) if value is not None}
    for key, value in values.items():
        if not isinstance(value, _TYPES[key]):
            raise ScenarioError(_wrong_type(key, value))
    return {key: Given(value, _kind_of(key, value)) for key, value in values.items()}


def _kind_of(key: str, value: object) -> str:
    """Return the kind of an object; after an edit of its module, an import would give another object."""
    kind = _importable_name(value) or ANONYMOUS
    module = kind.rpartition(".")[0]
    if not edits.edited(top_of(module)):
        return kind
    warn(
        "changed-input",
        f"{key}: {module} has been edited since it created this object, which is used as it is; "
        f"for the edited one, reload {module} and pass its new object",
    )
    return ANONYMOUS


def _wrong_type(key: str, value: object) -> str:
    kind = value if isinstance(value, type) else type(value)
    bases = {each.__name__ for each in kind.__mro__ if each.__module__.startswith("torch.")}
    got = f"the class {kind.__name__}" if kind is value else f"a {kind.__name__}"
    if isinstance(value, str | Mapping):
        advice = f"a kind belongs into the scenario, or into an override such as {key}.kind=NAME"
    elif key == "model":
        call = f"{kind.__name__}(...)" if "Module" in bases else "Net()"
        advice = f"for a PyTorch module, pass model=psgdsim.models.from_torch(lambda: {call})"
    else:
        call = "loader.dataset" if "DataLoader" in bases else "train"
        advice = f"for a PyTorch data set, pass data=psgdsim.data.from_torch({call}, test)"
    expected = "psgdsim.models.Model" if key == "model" else "psgdsim.data.DatasetPart or psgdsim.data.Dataset"
    return f"{key}: expected a {expected}; got {got}; {advice}"


def objects_of(scenario: Scenario) -> dict[str, Given]:
    """Return the objects that a scenario holds."""
    factories = {"model": scenario.model.part.factory, "data": scenario.data.part.factory}
    return {key: factory for key, factory in factories.items() if isinstance(factory, Given)}


def is_of_object(kind: str) -> bool:
    """Whether a kind stands for an object; no registered name has such characters."""
    return kind == ANONYMOUS or "." in kind


def homes(data: Mapping[str, Any]) -> set[str]:
    """Return the modules of the objects that a raw scenario names."""
    return {_kind(data, key).rpartition(".")[0] for key in _FAMILIES} - {""}


def _kind(data: Mapping[str, Any], key: str) -> str:
    section = data.get(key)
    return str(section.get("kind", "")) if isinstance(section, Mapping) else ""


@contextmanager
def known(data: Mapping[str, Any], objects: Objects) -> Iterator[None]:
    """Register the kinds of a raw scenario's objects for a block; the plugins must have been imported."""
    with ExitStack() as stack:
        for key, family in _FAMILIES.items():
            if (given := objects.get(key) or find(key, _kind(data, key), data.get("plugins"))) is not None:
                stack.enter_context(family.lend(given.kind, given))
        yield


def find(key: str, kind: str, plugins: object) -> Given | None:
    """Return the object of a kind, from a plugin that has been imported; None if the kind is not that of an object.

    Raises:
        ScenarioError: the plugin has no such object.
    """
    module, _, name = kind.rpartition(".")
    if isinstance(plugins, list | tuple) and module in plugins and (found := plugin_module(module)) is not None:
        if isinstance(value := vars(found).get(name), _TYPES[key]):
            return Given(value, kind)
        raise ScenarioError(f"{key}: expected a {_TYPES[key][0].__name__} called {name!r} at the top level of {module}")
    return None


def _importable_name(value: object) -> str | None:
    """Return `MODULE.NAME` if an object is a top-level name of a module, as far as this process can tell."""
    for home, module in list(sys.modules.items()):  # a module comes before those that import from it
        space = vars(module) if type(module) is ModuleType else {}
        spec = space.get("__spec__")
        is_importable = getattr(spec, "name", None) == home and not getattr(spec, "_initializing", False)
        if is_importable and (names := _names(space, value)):
            return f"{home}.{names[0]}"
    script, main = script_name(), sys.modules["__main__"]
    names = [name for name in _names(vars(main), value) if script and _is_defined_on_import(main, name)]
    return f"{script}.{names[0]}" if names else None


def _names(space: Mapping[str, Any], value: object) -> list[str]:
    return [name for name, each in list(space.items()) if each is value]


def _is_defined_on_import(main: ModuleType, name: str) -> bool:
    """Whether the script has called psgdsim from under its `__main__` guard, and does not assign a name there."""
    frame, line = inspect.currentframe(), 0
    while frame is not None:
        line = frame.f_lineno if frame.f_globals is vars(main) and frame.f_code.co_name == "<module>" else line
        frame = frame.f_back
    with suppress(OSError, SyntaxError, ValueError):
        statements = ast.parse(Path(main.__file__ or "").read_bytes()).body
        guards = [each for each in statements if isinstance(each, ast.If) and ast.unparse(each.test) in _GUARDS]
        nodes = [node for guard in guards for node in ast.walk(guard) if isinstance(node, ast.Name)]
        is_assigned = any(node.id == name and isinstance(node.ctx, ast.Store) for node in nodes)
        return not is_assigned and any(each.lineno <= line <= (each.body[-1].end_lineno or 0) for each in guards)
    return False
