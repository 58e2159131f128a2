"""Registries of parts (codecs, strategies, models, ...), which users can extend.

A part is a plain factory function registered under a name. Its YAML spec is derived from the function: parameter names,
types, defaults and bounds come from the signature, and help texts from the docstring's `Args:` section.

Example:
    >>> codecs = Family("codec", product=object)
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

from psgdsim.base import edits
from psgdsim.base.errors import PsgdsimError, nearest, place, shown
from psgdsim.base.log import warn
from psgdsim.base.names import Differs, FamilyNames, Preset, each_name, names_of, plain
from psgdsim.base.sources import top_of

Factory = TypeVar("Factory", bound=Callable[..., Any])

REQUIRED: Any = inspect.Parameter.empty
"""The `default` of a required parameter."""


@dataclass(frozen=True)
class Parameter:
    """One parameter of a part: its name, annotation, default (or `REQUIRED`) and one line of help."""

    name: str
    annotation: Any
    default: Any
    help: str


@dataclass(frozen=True)
class Part:
    """A factory registered under a name in a family.

    Attributes:
        finish: post-processes the factory's product.
        origin: the spec of the module whose import has registered the part; None if no import has.
        is_of_main: whether a notebook cell or the running script has defined or registered it.
        hidden: the imported part whose name this part from a cell or script has taken.
        supplied: as in `Family`.
    """

    family: str
    name: str
    factory: Callable[..., Any]
    product: type = object
    finish: Callable[..., Any] | None = None
    origin: ModuleSpec | None = field(default=None, compare=False)
    is_of_main: bool = field(default=False, compare=False)
    hidden: Part | None = field(default=None, compare=False, repr=False)
    supplied: tuple[str, ...] = ()

    @property
    def home(self) -> str:
        """The module that another process must import to get the part; empty if there is none."""
        return "" if self.origin is None else self.origin.name

    @property
    def is_built_in(self) -> bool:
        """Whether psgdsim itself has registered it."""
        return top_of(self.home) == "psgdsim"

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
        """The factory's docstring without its first line and its arguments; a `Note:` comes last."""
        _, _, body = (inspect.getdoc(self.factory) or "").partition("\n")
        text, *sections = re.split(r"^(\w+):\n(?= {4})", body, flags=re.MULTILINE)
        notes = [
            f"Note: {inspect.cleandoc(content)}"
            for name, content in zip(sections[::2], sections[1::2], strict=True)
            if name == "Note"
        ]
        return "\n\n".join(filter(None, [text.strip(), *notes]))

    @cached_property
    def parameters(self) -> tuple[Parameter, ...]:
        """The factory's parameters in order, followed by those common to all parts of the family."""
        return (*self._parameters_of(self.factory), *self._common)

    @cached_property
    def _common(self) -> tuple[Parameter, ...]:
        """The parameters of `finish` after the first (the product), except those that the factory defines itself."""
        common = () if self.finish is None else self._parameters_of(self.finish)[1:]
        own = {parameter.name for parameter in self._parameters_of(self.factory)}
        return tuple(parameter for parameter in common if parameter.name not in own)

    def _parameters_of(self, function: Callable[..., Any]) -> tuple[Parameter, ...]:
        helps = _argument_help(inspect.getdoc(function) or "")
        try:
            signature = inspect.signature(function, eval_str=True)
        except NameError as error:
            raise PsgdsimError(
                f"{self.family} {self.name!r} ({self.module}): an annotation cannot be resolved: {error}; import "
                "what it names outside `if TYPE_CHECKING`"
            ) from None
        return tuple(
            Parameter(_key(parameter.name), parameter.annotation, parameter.default, helps.get(parameter.name, ""))
            for parameter in signature.parameters.values()
            if parameter.name not in self.supplied
        )

    def build(self, **parameters: Any) -> Any:
        """Call the factory.

        Raises:
            ValueError: the factory rejected the combination of parameters.
            PsgdsimError: the factory failed in another way, or returned an object of the wrong type.
        """
        common = {each.name: parameters.pop(each.name) for each in self._common if each.name in parameters}
        named = {f"{key}_" if keyword.iskeyword(key) else key: each for key, each in parameters.items()}
        if self.supplied:
            return self.product(self.name, self.factory, named)
        try:
            built = self.factory(**named)
        except (ValueError, PsgdsimError):
            raise
        except Exception as error:
            raise PsgdsimError(
                f"{self._title} cannot be built: {type(error).__name__}: {error}{place(error)}"
            ) from error
        if not isinstance(built, self.product):
            got = "nothing" if built is None else shown(built)
            raise PsgdsimError(f"{self._title} returns {got}; expected a {self.product.__name__}")
        return built if self.finish is None else self.finish(built, **common)

    @property
    def _title(self) -> str:
        return f"{self.family} {self.name!r} ({self.module}.{self.factory.__qualname__})"


def _key(argument: str) -> str:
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


def _origin(frame: FrameType | None) -> ModuleSpec | None:
    """Return the spec of the module whose top-level code has led to a frame; None for a cell, a script or a thread."""
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None:
        return None
    name = frame.f_globals.get("__name__", "")
    is_imported = getattr(sys.modules.get(name), "__dict__", None) is frame.f_globals
    return edits.spec_of(name) if is_imported and name != "__main__" else None


def _check_replacement(old: Part, new: Part) -> None:
    """Raise `PsgdsimError` unless the part `new` may take the name of the part `old`."""
    first, second = (f"{part.module}.{part.factory.__qualname__}" for part in (old, new))
    is_reloaded = old.home == new.home and old.origin is not new.origin
    if first == second or is_reloaded or (old.is_of_main and new.is_of_main):
        return
    if old.is_built_in or not (old.is_of_main or new.is_of_main):
        raise PsgdsimError(f"{new.family} {new.name!r} is registered twice: by {first} and by {second}; rename one")
    warn("replaced-setting", f"{new.family} {new.name!r}: {second} replaces {first}")


class Family:
    """The registry of one family of parts, such as all codecs, by name.

    Args:
        name: the family's name in the singular, such as `"codec"`.
        product: the class that the factories return. A parameter annotated with it (the inner codec of
            `error_feedback`, say) is written in YAML as a nested spec of this family.
        finish: post-processes the product of every factory; its other arguments become parameters of every part.
        names: its presets, and the other names that belong to no single part.
        supplied: the arguments that a strategy gives the registered functions, such as `world_size`; specs lack them.
            With these, building a part does not call its function, but makes `product(name, function, parameters)`.
    """

    def __init__(
        self,
        name: str,
        product: type,
        finish: Callable[..., Any] | None = None,
        names: FamilyNames | None = None,
        supplied: tuple[str, ...] = (),
    ) -> None:
        self.supplied = supplied
        self.names = names or FamilyNames()
        self.name = name
        self.product = product
        self._finish = finish
        self._parts: dict[str, Part] = {}
        self._giving_way: set[str] = set()
        self._lent = ContextVar[Part | None](name, default=None)

    def register(self, name: str, *, gives_way: bool = False) -> Callable[[Factory], Factory]:
        """Return a decorator that registers a factory under `name`.

        Args:
            name: the part's kind in scenarios.
            gives_way: whether a later part may take the name; users' plugins may be older than a built-in part.

        Raises:
            PsgdsimError: the name is taken by a factory of another module or function. A notebook cell or a script
                may define a part again, and may take a name from a module of the user's or lose one to it.
        """
        if not re.fullmatch(r"[a-z][a-z0-9_]*", name):
            raise PsgdsimError(f"{self.name} name {name!r}: expected snake_case, such as 'my_{self.name}'")

        def decorate(factory: Factory) -> Factory:
            caller = sys._getframe(1)  # noqa: SLF001 - documented, and `inspect.stack` reads all source files
            is_of_main = "__main__" in (factory.__module__, caller.f_globals.get("__name__"))
            part = Part(
                self.name,
                name,
                factory,
                self.product,
                self._finish,
                _origin(caller),
                is_of_main,
                supplied=self.supplied,
            )
            if name in self._parts and name not in self._giving_way:
                old = self._parts[name]
                _check_replacement(old, part)
                if is_of_main:
                    part = replace(part, hidden=old.hidden if old.is_of_main else old)
            edits.watch(top_of(part.home), uses=top_of(part.module))
            self._parts[name] = part
            self._giving_way = self._giving_way | {name} if gives_way else self._giving_way - {name}
            return factory

        return decorate

    def get(self, name: str) -> Part | None:
        """Return the registered part of a name, or None."""
        return self._parts.get(name)

    def meaning_of(self, kind: str) -> Part | Preset | Differs | None:
        """Return the part, preset or rejected alias for any spelling of a kind, or None. Part names win."""
        if kind in self:
            return self[kind]
        parts = list(self._parts.values())
        known: list[tuple[str, Part | Preset | Differs]] = [
            *((part.name, part) for part in parts),
            *((name, part) for part in parts for name in names_of(part.factory).kinds.split()),
            *each_name(self.names.kinds),
        ]
        alike = [(name, meaning) for name, meaning in known if plain(name) == plain(kind)]
        words = kind.lower().replace("-", "_")  # only their dashes tell DP-SGD from D-PSGD
        return next((meaning for name, meaning in alike if name == words), alike[0][1] if alike else None)

    def kinds_with_defaults(self) -> list[str]:
        """Return the kinds of the parts that have no required parameter."""
        return [part.name for part in self if all(parameter.default is not REQUIRED for parameter in part.parameters)]

    def restore(self, part: Part) -> None:
        """Register a shadowed part under its name again."""
        _check_replacement(self._parts[part.name], part)
        self._parts[part.name] = part

    def forget(self, name: str) -> None:
        """Remove a part."""
        del self._parts[name]

    @contextmanager
    def lend(self, name: str, factory: Callable[..., Any]) -> Iterator[None]:
        """Register a factory for a `with` block, in this context only; iteration does not list it."""
        token = self._lent.set(Part(self.name, name, factory, self.product, self._finish))
        try:
            yield
        finally:
            self._lent.reset(token)

    def __getitem__(self, name: str) -> Part:
        """Return the part called `name`; an unknown name raises a `PsgdsimError` that suggests the closest one."""
        if (lent := self._lent.get()) is not None and lent.name == name:
            return lent
        try:
            return self._parts[name]
        except KeyError:
            raise PsgdsimError(f"no {self.name} is called {name!r}; {nearest(name, self._parts)}") from None

    def __contains__(self, name: object) -> bool:
        return name in self._parts or ((lent := self._lent.get()) is not None and lent.name == name)

    def __iter__(self) -> Iterator[Part]:
        return iter(sorted(self._parts.values(), key=lambda part: part.name))
