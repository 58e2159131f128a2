"""A model and data that are given as Python objects, and the kinds that represent such objects in a scenario.

An object that is a top-level name of a module has the kind `MODULE.NAME`, and the module is among the `plugins`, so
every process finds the object. Any other object has the kind `ANONYMOUS`, and exists only in the process that was given
the object.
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

from psgdsim.base.errors import ScenarioError, format_value, normalize_name
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger, warn
from psgdsim.base.parts.aliases import aliased_key, iter_aliases
from psgdsim.base.user_code import edits
from psgdsim.base.user_code.sources import top_level_name
from psgdsim.data.base import Dataset, DatasetPart, datasets
from psgdsim.data.in_memory import FORMS, is_in_memory, save_samples
from psgdsim.models.base import Model, models
from psgdsim.models.tuning import Tuning
from psgdsim.scenario.parts.families import plugin_module, refuse_during_import, script_name
from psgdsim.scenario.parts.local_code import object_digest, pin_object_digest
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PARTITION, SITES

ANONYMOUS: Final = "<object>"

MAX_INTERPRETATIONS: Final = 8

_FAMILIES: Final = {"model": models, "data": datasets}
_TYPES: Final[dict[str, tuple[type, ...]]] = {"model": (Model,), "data": (DatasetPart, Dataset)}
_COMMON_KEYS: Final = {"model": [field.name for field in fields(Tuning)], "data": [PARTITION, SITES]}
_MAIN_GUARDS: Final = ("__name__ == '__main__'", "'__main__' == __name__")

Data = DatasetPart | Dataset

DataOrSamples = Data | tuple[Any, Any]
"""The argument `data=` of a new run, which may also be arrays or a data frame."""


class MissingObjects(ScenarioError):
    """A scenario was run with objects that cannot be imported, and is read without the objects."""


@dataclass(frozen=True, eq=False)
class UserObject:
    """A model or data set passed in Python. This wrapper is the factory of the object's kind."""

    value: Any = field(repr=False)
    kind: str

    def __eq__(self, other: object) -> bool:
        """Whether both are the same object, so that two readings of a scenario are equal."""
        return isinstance(other, UserObject) and other.value is self.value

    def __hash__(self) -> int:
        return id(self.value)

    def __call__(self) -> Any:
        """Return the object as the product of its family."""
        value = self.value
        pin_object_digest(value)
        return DatasetPart(lambda _: value) if isinstance(value, Dataset) else value

    @cached_property
    def digest(self) -> str:
        """A hash of the object's code and values at the first access; see `object_digest`."""
        return object_digest(self.value)


UserObjects = Mapping[str, UserObject]
"""The objects of a scenario, by the keys `model` and `data`."""


@dataclass(frozen=True)
class SourceWithObjects:
    """The source of a scenario, and the objects that replace the scenario's model and data.

    Attributes:
        notes: the line that says where arrays or a data frame were saved, if they were.
        interpretations: an ordered set of lines that say how these loads interpreted presets and overrides.
        saved_data: the keys of `data` that read the file to which arrays or a data frame were saved.
        is_stored: whether the source is from a run folder, which may name only plugins that are already imported.
    """

    source: Any
    objects: UserObjects
    notes: list[Diagnostic] = field(default_factory=list)
    interpretations: dict[str, None] = field(default_factory=dict)
    saved_data: Mapping[str, Any] = field(default_factory=dict)
    is_stored: bool = False

    @classmethod
    def of_call(cls, source: Any, model: Model | None, data: DataOrSamples | None) -> SourceWithObjects:
        """Return the first argument of `run`, `sweep` or `plan` with the arguments `model=` and `data=`."""
        if data is None and isinstance(source, Mapping) and isinstance(source.get("data"), tuple):
            source, data = {**source, "data": None}, source["data"]
        objects = anonymous_objects(source)
        if not is_in_memory(data):
            return cls(source, objects | wrap_objects(model, data))
        objects.pop("data", None)
        objects |= wrap_objects(model, None)
        saved = save_samples(data)
        note = Diagnostic("data-guess", f"data: saved as {saved['path']}, which the run's scenario names")
        return cls(source, objects, [note], saved_data=saved)

    @property
    def changes_scenario(self) -> bool:
        """Whether a model or data replace those of the source."""
        return bool(self.objects or self.saved_data)

    def log_interpretations(self) -> None:
        """Log the first few interpretations; a sweep may have one for each value."""
        for line in list(self.interpretations)[:MAX_INTERPRETATIONS]:
            logger.info(Diagnostic("spelling", line))

    def insert_kinds(self, data: dict[str, Any]) -> None:
        """Write the objects' kinds into a raw scenario; a replaced kind keeps only family-wide keys."""
        for key, wrapper in self.objects.items():
            data[key] = {"kind": wrapper.kind} | self._kept_keys(key, data.get(key), wrapper.kind)
        if self.saved_data:
            kept = self._kept_keys("data", data.get("data"), self.saved_data["kind"])
            if "path" in kept:  # the other keys describe that file
                kept = {name: value for name, value in kept.items() if _is_common_key("data", name)}
            data["data"] = {**self.saved_data} | kept

    def _kept_keys(self, key: str, section: object, new_kind: str) -> dict[str, Any]:
        """Return the keys of the section `model` or `data` that apply to a new kind, without `kind`."""
        section = section if isinstance(section, dict) else {}
        kind = section.get("kind", new_kind)
        if kind not in (new_kind, ANONYMOUS):
            section = {name: value for name, value in section.items() if _is_common_key(key, name)}
        return {name: value for name, value in section.items() if name != "kind"}

    def restore_kinds(self, data: dict[str, Any]) -> None:
        """Restore the kinds that the overrides have removed, and add the objects' modules to `plugins`.

        Raises:
            ScenarioError: an override has changed the kind of an object, or the scenario needs an object that is not
                given.
        """
        if missing := [key for key in _FAMILIES if _section_kind(data, key) == ANONYMOUS and key not in self.objects]:
            arguments = ", ".join(f"{key}=..." for key in missing)
            raise MissingObjects(
                f"{' and '.join(missing)}: given in Python, and not importable; pass {arguments} again, to "
                "psgdsim.run, resume, save_model, explanations.what_if or RunResult.module"
            )
        for key, wrapper in self.objects.items():
            if isinstance(data[key], dict) and (kind := data[key].setdefault("kind", wrapper.kind)) != wrapper.kind:
                raise ScenarioError(
                    f"{key}.kind: expected no change of it together with {key}=; got {format_value(kind)}"
                )
            module, listed = wrapper.kind.rpartition(".")[0], data.get("plugins", [])
            if module and isinstance(listed, list | tuple) and module not in listed:
                data["plugins"] = [*listed, module]


def _is_common_key(key: str, name: object) -> bool:
    """Whether every model, or every data set, has the parameter `name`."""
    others = {normalize_name(other): aliased_key(meaning) for other, meaning in iter_aliases(_FAMILIES[key].names.keys)}
    return normalize_name(str(others.get(normalize_name(name)) or name).partition(".")[0]) in map(
        normalize_name, _COMMON_KEYS[key]
    )


def anonymous_objects(source: object) -> dict[str, UserObject]:
    """Return the objects that cannot be imported, and that only a `Scenario` itself can supply."""
    objects = scenario_objects(source) if isinstance(source, Scenario) else {}
    # A copy is hashed anew.
    return {key: replace(wrapper) for key, wrapper in objects.items() if wrapper.kind == ANONYMOUS}


def wrap_objects(model: object, data: object) -> dict[str, UserObject]:
    """Return the arguments `model=` and `data=` that are not None, with their kinds.

    Raises:
        ScenarioError: an argument has the wrong type, or this process is importing the module of an object.
    """
    refuse_during_import()
    values = {key: value for key, value in (("model", model), ("data", data)) if value is not None}
    for key, value in values.items():
        if not isinstance(value, _TYPES[key]):
            raise ScenarioError(_wrong_type_message(key, value))
    return {key: UserObject(value, _object_kind(key, value)) for key, value in values.items()}


def _object_kind(key: str, value: object) -> str:
    """Return the kind of an object; after an edit of its module, an import would give another object."""
    kind = _importable_name(value) or ANONYMOUS
    module = kind.rpartition(".")[0]
    if not edits.edited_modules(top_level_name(module)):
        return kind
    warn(
        "changed-input",
        f"{key}: {module} has been edited since it created this object, which is used as it is; "
        f"for the edited one, reload {module} and pass its new object",
    )
    return ANONYMOUS


def _wrong_type_message(key: str, value: object) -> str:
    kind = value if isinstance(value, type) else type(value)
    bases = {base.__name__ for base in kind.__mro__ if base.__module__.startswith("torch.")}
    got = f"the class {kind.__name__}" if kind is value else f"a {kind.__name__}"
    if isinstance(value, str | Mapping):
        advice = f"a kind belongs into the scenario, or into an override such as {key}.kind=NAME"
    elif key == "data" and is_in_memory(value):
        advice = "the run has saved its arrays or data frame, and reads them itself: leave out data="
    elif key == "model":
        call = f"{kind.__name__}(...)" if "Module" in bases else "Net()"
        advice = f"for a PyTorch module, pass model=psgdsim.models.from_torch(lambda: {call})"
    else:
        call = "loader.dataset" if "DataLoader" in bases else "train"
        advice = f"for a PyTorch data set, pass data=psgdsim.data.from_torch({call}, test), or else {FORMS}"
    expected = "psgdsim.models.Model" if key == "model" else "psgdsim.data.DatasetPart or psgdsim.data.Dataset"
    return f"{key}: expected a {expected}; got {got}; {advice}"


def scenario_objects(scenario: Scenario) -> dict[str, UserObject]:
    """Return the objects that a scenario holds."""
    factories = {"model": scenario.model.part.factory, "data": scenario.data.part.factory}
    return {key: factory for key, factory in factories.items() if isinstance(factory, UserObject)}


def is_object_kind(kind: str) -> bool:
    """Whether a kind stands for an object; no registered name has such characters."""
    return kind == ANONYMOUS or "." in kind


def object_modules(data: Mapping[str, Any]) -> set[str]:
    """Return the modules of the objects that a raw scenario names."""
    return {_section_kind(data, key).rpartition(".")[0] for key in _FAMILIES} - {""}


def _section_kind(data: Mapping[str, Any], key: str) -> str:
    section = data.get(key)
    return str(section.get("kind", "")) if isinstance(section, Mapping) else ""


@contextmanager
def registering_objects(data: Mapping[str, Any], objects: UserObjects) -> Iterator[None]:
    """Register the kinds of a raw scenario's objects for a block; the plugins must have been imported."""
    with ExitStack() as stack:
        for key, family in _FAMILIES.items():
            if (
                wrapper := objects.get(key) or find_object(key, _section_kind(data, key), data.get("plugins"))
            ) is not None:
                stack.enter_context(family.register_temporarily(wrapper.kind, wrapper))
        yield


def find_object(key: str, kind: str, plugins: object) -> UserObject | None:
    """Return the object of a kind, from a plugin that has been imported; None if the kind names no object.

    Raises:
        ScenarioError: the plugin has no such object.
    """
    module, _, name = kind.rpartition(".")
    if isinstance(plugins, list | tuple) and module in plugins and (plugin := plugin_module(module)) is not None:
        if isinstance(value := vars(plugin).get(name), _TYPES[key]):
            return UserObject(value, kind)
        raise ScenarioError(f"{key}: expected a {_TYPES[key][0].__name__} called {name!r} at the top level of {module}")
    return None


def _importable_name(value: object) -> str | None:
    """Return `MODULE.NAME` if an object is a top-level name of a module, as far as this process can tell."""
    for home, module in list(sys.modules.items()):  # a module comes before those that import from it
        space = vars(module) if type(module) is ModuleType else {}
        spec = space.get("__spec__")
        is_importable = getattr(spec, "name", None) == home and not getattr(spec, "_initializing", False)
        if is_importable and (names := _names_bound_to(space, value)):
            return f"{home}.{names[0]}"
    script, main = script_name(), sys.modules["__main__"]
    names = [name for name in _names_bound_to(vars(main), value) if script and _is_defined_on_import(main, name)]
    return f"{script}.{names[0]}" if names else None


def _names_bound_to(space: Mapping[str, Any], value: object) -> list[str]:
    return [name for name, bound in list(space.items()) if bound is value]


def _is_defined_on_import(main: ModuleType, name: str) -> bool:
    """Whether the script has called psgdsim from under the `__main__` guard, and does not assign a name there."""
    frame, line = inspect.currentframe(), 0
    while frame is not None:
        line = frame.f_lineno if frame.f_globals is vars(main) and frame.f_code.co_name == "<module>" else line
        frame = frame.f_back
    with suppress(OSError, SyntaxError, ValueError):
        statements = ast.parse(Path(main.__file__ or "").read_bytes()).body
        guards = [node for node in statements if isinstance(node, ast.If) and ast.unparse(node.test) in _MAIN_GUARDS]
        nodes = [node for guard in guards for node in ast.walk(guard) if isinstance(node, ast.Name)]
        is_assigned = any(node.id == name and isinstance(node.ctx, ast.Store) for node in nodes)
        return not is_assigned and any(guard.lineno <= line <= (guard.body[-1].end_lineno or 0) for guard in guards)
    return False
