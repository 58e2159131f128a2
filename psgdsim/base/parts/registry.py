"""Registries of parts (codecs, strategies, models, ...), which users can extend.

A part is a plain factory function registered under a name. The YAML spec is derived from the function: parameter names,
types, defaults and bounds come from the signature, and help texts from the docstring's `Args:` section.

Example:
    >>> codecs = PartRegistry("codec", product=object)
    >>> @codecs.register("halve")
    ... def halve(times: int = 1) -> object:
    ...     '''Halve every value.
    ...
    ...     Args:
    ...         times: how often.
    ...     '''
    ...     return ("halve", times)
    >>> codecs["halve"].build(times=2)
    ('halve', 2)
"""

from __future__ import annotations

import inspect
import keyword
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import cached_property
from importlib.machinery import ModuleSpec
from types import FrameType
from typing import Any, TypeVar

from psgdsim.base.errors import PsgdsimError, error_location, format_value, name_hint, normalize_name
from psgdsim.base.output.log import warn
from psgdsim.base.parts.aliases import (
    FamilyAliases,
    PartPreset,
    RejectedAlias,
    aliases_of,
    iter_aliases,
)
from psgdsim.base.user_code import edits
from psgdsim.base.user_code.origins import is_own, remembers_call
from psgdsim.base.user_code.own_objects import REGISTRY, hashed_as
from psgdsim.base.user_code.sources import top_level_name

Factory = TypeVar("Factory", bound=Callable[..., Any])

REQUIRED: Any = inspect.Parameter.empty
"""The `default` of a required parameter."""


@dataclass(frozen=True)
class PartParameter:
    """The name, annotation, default (or `REQUIRED`) and help line of one parameter of a part."""

    name: str
    annotation: Any
    default: Any
    help: str


@hashed_as("registered part", lambda part: {"family": part.family, "kind": part.name, "factory": part.factory})
@dataclass(frozen=True)
class RegisteredPart:
    """A factory registered under a name in a family.

    Attributes:
        finish: post-processes the factory's product.
        origin: the spec of the module whose import has registered the part; None if no import has.
        is_of_main: whether a notebook cell or the running script has defined or registered the part.
        hidden: the imported part whose name this part from a cell or script has taken.
        supplied: as in `PartRegistry`.
    """

    family: str
    name: str
    factory: Callable[..., Any]
    product: type = object
    finish: Callable[..., Any] | None = None
    origin: ModuleSpec | None = field(default=None, compare=False)
    is_of_main: bool = field(default=False, compare=False)
    hidden: RegisteredPart | None = field(default=None, compare=False, repr=False)
    supplied: tuple[str, ...] = ()

    @property
    def home(self) -> str:
        """The module that another process must import to get the part; empty if there is none."""
        return "" if self.origin is None else self.origin.name

    @property
    def is_built_in(self) -> bool:
        """Whether psgdsim itself has registered the part."""
        return top_level_name(self.home) == "psgdsim"

    @property
    def module(self) -> str:
        """The module that defines the factory."""
        return self.factory.__module__

    @property
    def summary(self) -> str:
        """The first line of the factory's docstring."""
        return (inspect.getdoc(self.factory) or "").split("\n")[0]

    @property
    def description(self) -> str:
        """The factory's docstring without the first line and the arguments; a `Note:` comes last."""
        _, _, body = (inspect.getdoc(self.factory) or "").partition("\n")
        text, *sections = re.split(r"^(\w+):\n(?= {4})", body, flags=re.MULTILINE)
        titled = zip(sections[::2], sections[1::2], strict=True)
        notes = [f"Note: {inspect.cleandoc(content)}" for name, content in titled if name == "Note"]
        return "\n\n".join(filter(None, [text.strip(), *notes]))

    @cached_property
    def parameters(self) -> tuple[PartParameter, ...]:
        """The factory's parameters in order, followed by the family's common parameters."""
        return (*self._read_parameters(self.factory), *self._common_parameters)

    @cached_property
    def _common_parameters(self) -> tuple[PartParameter, ...]:
        """The parameters of `finish` after the first (the product) that the factory does not define."""
        common = () if self.finish is None else self._read_parameters(self.finish)[1:]
        factory_names = {parameter.name for parameter in self._read_parameters(self.factory)}
        return tuple(parameter for parameter in common if parameter.name not in factory_names)

    def _read_parameters(self, function: Callable[..., Any]) -> tuple[PartParameter, ...]:
        helps = _argument_help(inspect.getdoc(function) or "")
        try:
            signature = inspect.signature(function, eval_str=True)
        except NameError as error:
            raise PsgdsimError(
                f"{self.family} {self.name!r} ({self.module}): an annotation cannot be resolved: {error}; import "
                "what it names outside `if TYPE_CHECKING`"
            ) from None
        return tuple(
            PartParameter(
                _spec_key(parameter.name), parameter.annotation, parameter.default, helps.get(parameter.name, "")
            )
            for parameter in signature.parameters.values()
            if parameter.name not in self.supplied
        )

    def build(self, **parameters: Any) -> Any:
        """Call the factory.

        Raises:
            ValueError: the factory rejected the combination of parameters.
            PsgdsimError: the factory failed in another way, or returned an object of the wrong type.
        """
        common = {
            param.name: parameters.pop(param.name) for param in self._common_parameters if param.name in parameters
        }
        kwargs = {f"{key}_" if keyword.iskeyword(key) else key: value for key, value in parameters.items()}
        if self.supplied:
            return self.product(self.name, self.factory, kwargs)
        try:
            built = self.factory(**kwargs)
        except (ValueError, PsgdsimError):
            raise
        except Exception as error:
            raise PsgdsimError(
                f"{self._qualified_name} cannot be built: {type(error).__name__}: {error}{error_location(error)}"
            ) from error
        if not isinstance(built, self.product):
            got = "nothing" if built is None else format_value(built)
            raise PsgdsimError(f"{self._qualified_name} returns {got}; expected a {self.product.__name__}")
        return built if self.finish is None else self.finish(built, **common)

    @property
    def _qualified_name(self) -> str:
        return f"{self.family} {self.name!r} ({self.module}.{self.factory.__qualname__})"


def _spec_key(argument: str) -> str:
    """Return an argument's key in a spec. A Python keyword such as `for` is spelled `for_` in the signature."""
    bare = argument.removesuffix("_")
    return bare if keyword.iskeyword(bare) else argument


def _argument_help(docstring: str) -> dict[str, str]:
    """Return the text of each entry of a Google-style `Args:` section."""
    section = re.search(r"^Args:\n((?:[ \t]+.*\n?|\n)+)", docstring, re.MULTILINE)
    if section is None:
        return {}
    entries = re.findall(r"^ {4}(\w+)(?: \([^)]*\))?: (.*(?:\n {8}.*)*)", section.group(1), re.MULTILINE)
    return {name: " ".join(text.split()) for name, text in entries}


def _registering_module(frame: FrameType | None) -> ModuleSpec | None:
    """Return the spec of the module whose top-level code has led to a frame; None for a cell, a script or a thread."""
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None:
        return None
    name = frame.f_globals.get("__name__", "")
    is_imported = getattr(sys.modules.get(name), "__dict__", None) is frame.f_globals
    return edits.imported_spec(name) if is_imported and name != "__main__" else None


def _check_replacement(old: RegisteredPart, new: RegisteredPart) -> None:
    """Raise `PsgdsimError` unless the part `new` may take the name of the part `old`."""
    first, second = (f"{part.module}.{part.factory.__qualname__}" for part in (old, new))
    is_reloaded = old.home == new.home and old.origin is not new.origin
    if first == second or is_reloaded or (old.is_of_main and new.is_of_main):
        return
    if old.is_built_in or not (old.is_of_main or new.is_of_main):
        raise PsgdsimError(f"{new.family} {new.name!r} is registered twice: by {first} and by {second}; rename one")
    warn("replaced-setting", f"{new.family} {new.name!r}: {second} replaces {first}")


def _registry_keys(family: PartRegistry) -> dict[str, Any]:
    """Return a family's name and the user's parts, any of which code with the registry may build."""
    return {"family": family.name, "parts": [part for part in family if not part.is_built_in]}


@hashed_as(REGISTRY, _registry_keys)
class PartRegistry:
    """The registry of one family of parts, such as all codecs, by name.

    Args:
        name: the family's name in the singular, such as `"codec"`.
        product: the class that the factories return. A parameter annotated with this class (the inner codec of
            `error_feedback`, say) is written in YAML as a nested spec of this family.
        finish: post-processes the product of every factory; this function's other arguments become parameters of every
            part.
        names: the family's presets, and the other names that belong to no single part.
        supplied: the arguments that a strategy gives the registered functions, such as `world_size`; not in specs.
            If there are any, building a part does not call the function, but makes `product(name, function,
            parameters)`.
        reads_files_later: as in `remembers_call`, for the built-in factories.
    """

    def __init__(
        self,
        name: str,
        product: type,
        finish: Callable[..., Any] | None = None,
        names: FamilyAliases | None = None,
        supplied: tuple[str, ...] = (),
        *,
        reads_files_later: bool = False,
    ) -> None:
        self._reads_files_later = reads_files_later
        self.supplied = supplied
        self.names = names or FamilyAliases()
        self.name = name
        self.product = product
        self._finish = finish
        self._parts: dict[str, RegisteredPart] = {}
        self._replaceable: set[str] = set()
        self._temporary_part = ContextVar[RegisteredPart | None](name, default=None)

    def register(self, name: str, *, gives_way: bool = False) -> Callable[[Factory], Factory]:
        """Return a decorator that registers a factory under `name`.

        Args:
            name: the part's kind in scenarios.
            gives_way: whether a later part may take the name; users' plugins may be older than a built-in part.

        Raises:
            PsgdsimError: the name is taken by a factory of another module or function. A notebook cell or a script
                may define a part again, and may take a name from a user's module or lose a name to such a module.
        """
        if not re.fullmatch(r"[a-z][a-z0-9_]*", name):
            raise PsgdsimError(f"{self.name} name {name!r}: expected snake_case, such as 'my_{self.name}'")

        def decorate(factory: Factory) -> Factory:
            caller = sys._getframe(1)  # noqa: SLF001 - documented, and `inspect.stack` reads all source files
            is_of_main = "__main__" in (factory.__module__, caller.f_globals.get("__name__"))
            registrant = _registering_module(caller)
            if is_own(factory) and top_level_name(caller.f_globals.get("__name__", "")) == "psgdsim":
                factory = remembers_call(factory, reads_files_later=self._reads_files_later)
                hashed_as(f"{self.name} {name}")(factory)
            part = RegisteredPart(
                self.name, name, factory, self.product, self._finish, registrant, is_of_main, supplied=self.supplied
            )
            if name in self._parts and name not in self._replaceable:
                old = self._parts[name]
                _check_replacement(old, part)
                if is_of_main:
                    part = replace(part, hidden=old.hidden if old.is_of_main else old)
            edits.watch_module(top_level_name(part.home), uses=top_level_name(part.module))
            self._parts[name] = part
            self._replaceable = self._replaceable | {name} if gives_way else self._replaceable - {name}
            return factory

        return decorate

    def get(self, name: str) -> RegisteredPart | None:
        """Return the registered part of a name, or None."""
        return self._parts.get(name)

    def resolve_kind(self, kind: str) -> RegisteredPart | PartPreset | RejectedAlias | None:
        """Return the part, preset or rejected alias for any spelling of a kind, or None. Part names win."""
        if kind in self:
            return self[kind]
        parts = list(self._parts.values())
        known: list[tuple[str, RegisteredPart | PartPreset | RejectedAlias]] = [
            *((part.name, part) for part in parts),
            *((name, part) for part in parts for name in aliases_of(part.factory).kinds.split()),
            *iter_aliases(self.names.kinds),
        ]
        matches = [(name, target) for name, target in known if normalize_name(name) == normalize_name(kind)]
        words = kind.lower().replace("-", "_")  # only their dashes tell DP-SGD from D-PSGD
        return next((target for name, target in matches if name == words), matches[0][1] if matches else None)

    def kinds_with_defaults(self) -> list[str]:
        """Return the kinds of the parts that have no required parameter."""
        return [part.name for part in self if all(parameter.default is not REQUIRED for parameter in part.parameters)]

    def restore(self, part: RegisteredPart) -> None:
        """Register a shadowed part under its name again."""
        _check_replacement(self._parts[part.name], part)
        self._parts[part.name] = part

    def unregister(self, name: str) -> None:
        """Remove a part."""
        del self._parts[name]

    @contextmanager
    def register_temporarily(self, name: str, factory: Callable[..., Any]) -> Iterator[None]:
        """Register a factory for a `with` block, in this context only; iteration does not list the part."""
        token = self._temporary_part.set(RegisteredPart(self.name, name, factory, self.product, self._finish))
        try:
            yield
        finally:
            self._temporary_part.reset(token)

    def __getitem__(self, name: str) -> RegisteredPart:
        """Return the part called `name`; an unknown name raises a `PsgdsimError` that suggests the closest one."""
        if (temporary := self._temporary_part.get()) is not None and temporary.name == name:
            return temporary
        try:
            return self._parts[name]
        except KeyError:
            raise PsgdsimError(f"no {self.name} is called {name!r}; {name_hint(name, self._parts)}") from None

    def __contains__(self, name: object) -> bool:
        return name in self._parts or ((temporary := self._temporary_part.get()) is not None and temporary.name == name)

    def __iter__(self) -> Iterator[RegisteredPart]:
        return iter(sorted(self._parts.values(), key=lambda part: part.name))
