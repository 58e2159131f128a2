"""Specs: a part's `kind` and parameters, as written in a scenario (`{kind: top_k, ratio: 0.01}`).

A part's factory defines the valid content of the spec: each part gets a pydantic model built from the factory's
signature. A parameter annotated with the product of a family (`codec: Codec`, `codecs: list[Codec]`) is a nested spec.
"""

from __future__ import annotations

import inspect
import operator
import os
import re
import types
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial, reduce
from pathlib import Path
from typing import Annotated, Any, Final, Literal, Union, cast, get_args, get_origin
from weakref import WeakKeyDictionary

from pydantic import AfterValidator, BaseModel, Field, GetCoreSchemaHandler, GetJsonSchemaHandler, Strict, create_model
from pydantic_core import CoreSchema, InitErrorDetails, PydanticCustomError, ValidationError, core_schema

from psgdsim.base.errors import PsgdsimError, correct_typo, format_value, name_hint
from psgdsim.base.grouping import ByIdentity
from psgdsim.base.parts.registry import REQUIRED, PartParameter, PartRegistry, RegisteredPart
from psgdsim.base.parts.settings import Label, Settings
from psgdsim.base.user_code.own_objects import hashed_as
from psgdsim.base.user_code.repeatable import call_loader, repeatable_draws
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.base.xla.jit import enable_jit_cache
from psgdsim.codecs.base import Codec
from psgdsim.data.base import DataDemand, Dataset, DatasetPart, datasets, partitions
from psgdsim.data.language.tokenizer_files import AUTO_TOKENIZER
from psgdsim.scenario.names import NAME_RULE, composed, fill_in_name, is_site_name
from psgdsim.scenario.parts.families import FAMILY_BY_NAME, FAMILY_BY_PRODUCT
from psgdsim.scenario.parts.limits import refuse_beyond_float32, with_integer_limit
from psgdsim.scenario.parts.local_code import pin_part_digest
from psgdsim.scenario.yaml.document import KeyPath

PARTITION: Final = "partition"
"""The key of the partition's spec within the spec of a data set."""

SITES: Final = "sites"
"""The key of the sites' names within the spec of a data set, unless the data set has a parameter of that name."""

SITE_PLACEHOLDER: Final = "${site}"

_PATH_KEY: Final = re.compile(r"(.*_)?(path|file|folder|dir|directory|tokenizer)s?")

CACHED_FAMILIES: Final = frozenset({"model", "optimizer", "schedule", "codec"})
"""The families whose built-in parts are pure functions of their parameters."""

MAX_CACHED_PARTS: Final = 64
"""The number of such parts that are cached, together with their compiled functions."""

MAX_CACHED_LIST_LENGTH: Final = 1000
"""A part with a longer list parameter is rebuilt each time: comparing costs more than caching saves."""

FAMILY_KEY: Final = "x-psgdsim-family"
"""Marks the position of a spec in a JSON schema until the family's definitions are filled in."""


@hashed_as("part", lambda spec: {"part": spec.part, "keys": dict(sorted(spec.parameters.items()))})
@dataclass(frozen=True, repr=False)
class PartSpec:
    """A part that a scenario names, with all parameters.

    Attributes:
        kind: the part's name.
        parameters: every parameter, defaults filled in, quantities in base units, nested specs as `PartSpec`.
        chosen: the parameters that were `auto`, and now hold the choice.
    """

    part: RegisteredPart
    parameters: Mapping[str, Any]
    chosen: frozenset[str] = field(default=frozenset(), compare=False, kw_only=True)

    @property
    def kind(self) -> str:
        """The part's name."""
        return self.part.name

    def __repr__(self) -> str:
        return f"{self.kind}({', '.join(f'{name}={value!r}' for name, value in self.parameters.items())})"

    def build(self, seed: int | None = None) -> Any:
        """Call the factories of nested specs, then the part's own factory.

        Compiled functions belong to a model, an optimizer or a codec (see `jit.cached_jit`), so equal specs of
        such parts return the same object if the parts are built in. A user-defined factory is called every time.

        Args:
            seed: determines what a user-defined factory draws from the global generators. None is as 0, for a caller
                that only looks at what the part declares; a run does so dozens of times for its strategy.

        Raises:
            ValueError: the factory rejects the combination of parameters.
        """
        if seed is None and _is_built_in_strategy(self):
            return _build_to_inspect(ByIdentity(self))
        if not self.is_shared:
            with self._seed_scope(seed or 0):
                return self.build_anew(seed or 0)
        return _build_cached(_SpecCacheKey(repr(self), tuple(spec.part for spec in iter_specs(self)), self))

    @property
    def is_shared(self) -> bool:
        """Whether `build` returns the same object for equal specs, which then always behaves alike."""
        return _is_cacheable(self)

    def _seed_scope(self, seed: int) -> AbstractContextManager[None]:
        return nullcontext() if _is_built_in(self.part) else repeatable_draws(self.part.factory, seed, self.part.family)

    def build_anew(self, seed: int = 0) -> Any:
        """Build a new object, bypassing the cache."""
        arguments = {name: _build_nested(value, seed) for name, value in self.parameters.items()}
        built = self.part.build(**arguments)
        is_users_wrapper = isinstance(built, Codec) and not is_built_in(built.encode)  # `flat` drops flags on purpose
        return built.wrapping(list(_codecs_in(arguments))) if is_users_wrapper else built

    def document(self) -> dict[str, Any]:
        """Return the spec as plain data that reads back as an equal spec; quantities carry units."""
        model = parameters_model(self.part).model_construct(**self.parameters)
        written = model.model_dump(mode="json", include=set(self.parameters))
        return {"kind": self.kind, **written}

    def paths(self) -> dict[str, str]:
        """Return the paths of the files that the part reads, each with its key."""
        return {text: key for key, text in self._texts() if self._names_file(key, text)}

    def _texts(self) -> Iterator[tuple[str, str]]:
        for key, value in self.parameters.items():
            items = value if isinstance(value, list | tuple) else [value]
            yield from ((key, str(item)) for item in items if isinstance(item, str | os.PathLike) and str(item))

    def _names_file(self, key: str, _text: str, /) -> bool:
        return bool(_PATH_KEY.fullmatch(key))


def _data_keys(spec: DataSpec) -> dict[str, Any]:
    return {"data": PartSpec(spec.part, spec.parameters), PARTITION: spec.partition, SITES: spec.sites}


@hashed_as("data part", _data_keys)
@dataclass(frozen=True, repr=False)
class DataSpec(PartSpec):
    """A data set, and how its samples are partitioned into blocks.

    Attributes:
        partition: the spec of the partition.
        sites: the name of each worker's site, if the workers keep their own data.
    """

    partition: PartSpec
    sites: tuple[str, ...] = ()

    def __repr__(self) -> str:
        places = f" at {', '.join(self.sites)}" if self.sites else ""
        return f"{super().__repr__()} dealt out by {self.partition!r}{places}"

    def at_site(self, name: str) -> DataSpec:
        """Return the spec of one site's data, with the site's name in place of `${site}`."""
        parameters = {key: _with_site_name(value, name) for key, value in self.parameters.items()}
        return replace(self, parameters=parameters, sites=())

    def sample_paths(self) -> list[str]:
        """Return the paths of the files with samples, which stay at their sites; a tokenizer is everyone's."""
        return [path for path, key in self.paths().items() if key != "tokenizer"]

    def _names_file(self, key: str, text: str, /) -> bool:
        """A plugin's data set may use any name for a parameter that is a path."""
        if key == "tokenizer" and text == AUTO_TOKENIZER:
            return False
        may_be_path = not self.part.is_built_in and any(map(str.isalnum, text))
        return super()._names_file(key, text) or (may_be_path and os.path.exists(text))  # noqa: PTH110 - any text

    def load(self, seed: int, *, as_batches: bool = False, demand: DataDemand | None = None) -> Dataset:
        """Return the samples for a seed; the factory and its `load` draw from one sequence of random numbers.

        Args:
            seed: the scenario's seed.
            as_batches: whether to prefer `DatasetPart.load_batches`.
            demand: for a loader that has a parameter of this name.
        """
        load = partial(self._load_seeded, seed, demand, as_batches=as_batches)
        if _is_built_in(self.part):
            return load()
        return cast(Dataset, call_loader(f"data {self.kind!r}: it", self.part.factory, load))

    def _load_seeded(self, seed: int, demand: DataDemand | None, *, as_batches: bool) -> Dataset:
        with self._seed_scope(seed):
            part: DatasetPart = self.build_anew(seed)
            if part.load_batches is None or not (as_batches or part.load is part.load_batches):
                load: Callable[..., Dataset] = part.load
            else:
                load = partial(part.load_batches, needs_labels=self.partition.build().needs_labels)
            return load(seed, demand=demand) if "demand" in inspect.signature(load).parameters else load(seed)

    def document(self) -> dict[str, Any]:
        """Return the spec as plain data, including the partition and any sites."""
        sites = {SITES: list(self.sites)} if self.sites else {}
        return {**super().document(), PARTITION: self.partition.document(), **sites}


def _with_site_name(value: Any, name: str) -> Any:
    if isinstance(value, list | tuple):
        return type(value)(_with_site_name(item, name) for item in value)
    if isinstance(value, str | os.PathLike) and SITE_PLACEHOLDER in str(value):
        text = fill_in_name(str(value), SITE_PLACEHOLDER, name)
        return text if isinstance(value, str) else Path(text)
    return value


def _read_site_names(written: tuple[str, ...]) -> tuple[str, ...]:
    names = tuple(map(composed, written))
    for place, name in enumerate(names):
        if not is_site_name(name):
            expected = f"expected names of {NAME_RULE}, without a first - or a last blank"
            raise custom_error("rejected", f"{expected}; got {format_value(name)}")
        if name in names[:place]:
            raise custom_error("rejected", f"expected each name once; got {name!r} twice")
    return names


@dataclass(frozen=True)
class _SpecCacheKey:
    """The cache key of a spec: the spec's text and parts."""

    text: str
    parts: tuple[RegisteredPart, ...]
    spec: PartSpec = field(compare=False)


@lru_cache(maxsize=MAX_CACHED_PARTS)
def _build_cached(recipe: _SpecCacheKey) -> Any:
    built = recipe.spec.build_anew()
    enable_jit_cache(built)
    return built


@lru_cache(maxsize=4)
def _build_to_inspect(spec: ByIdentity[PartSpec]) -> Any:
    return spec.value.build_anew()


def iter_specs(value: Any) -> Iterator[PartSpec]:
    """Yield the specs in a value, including nested ones."""
    if isinstance(value, PartSpec):
        yield value
        value = [*value.parameters.values(), value.partition if isinstance(value, DataSpec) else None]
    if isinstance(value, list | tuple | Mapping):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from iter_specs(item)


def is_outdated(part: RegisteredPart) -> bool:
    """Whether a registered part has been defined again or removed since a spec was read."""
    family = FAMILY_BY_NAME.get(part.family)
    if family is None or part.is_built_in or not part.name.isidentifier():  # an object is not registered
        return False
    return family.get(part.name) != part


def _is_built_in(part: RegisteredPart) -> bool:
    home: str = getattr(part.factory, "__globals__", {}).get("__name__", "")  # for a wrapper, its own module
    return home.startswith("psgdsim.")


def _is_built_in_strategy(spec: PartSpec) -> bool:
    return spec.part.family == "strategy" and all(_is_built_in(nested.part) for nested in iter_specs(spec))


def _is_cacheable(value: Any) -> bool:
    """Whether everything built from a value, including nested specs, may be cached."""
    if isinstance(value, PartSpec):
        is_ours = value.part.family in CACHED_FAMILIES and _is_built_in(value.part)
        return is_ours and all(map(_is_cacheable, value.parameters.values()))
    if isinstance(value, list | tuple):
        return len(value) <= MAX_CACHED_LIST_LENGTH and all(map(_is_cacheable, value))
    return not isinstance(value, dict) or all(map(_is_cacheable, value.values()))


def _build_nested(value: Any, seed: int) -> Any:
    if isinstance(value, PartSpec):
        return value.build(seed)
    if isinstance(value, list | tuple):
        return type(value)(_build_nested(item, seed) for item in value)
    if isinstance(value, dict):
        return {key: _build_nested(item, seed) for key, item in value.items()}
    return value


def _codecs_in(value: Any) -> Iterator[Codec]:
    if isinstance(value, Codec):
        yield value
    elif isinstance(value, list | tuple | Mapping):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _codecs_in(item)


def read_spec(family: PartRegistry, value: object) -> PartSpec:
    """Validate the spec of a part.

    Args:
        family: the family that the part must belong to.
        value: a mapping with `kind` and parameters, or an already validated spec.

    Returns:
        The spec with defaults filled in.

    Raises:
        ValidationError: problems inside the spec, each with its path.
        PydanticCustomError: the value is not a spec at all.
    """
    if isinstance(value, PartSpec):
        is_current = not any(is_outdated(spec.part) for spec in iter_specs(value))
        return value if is_current else read_spec(family, value.document())
    kind, parameters = _split_spec(family, value)
    if kind not in family:
        raise _error_at_key(
            "kind", kind, "no_such_kind", f"no {family.name} is called {kind!r}; {name_hint(kind, _part_names(family))}"
        )
    part = family[kind]
    pin_part_digest(part)
    fields = dict(parameters_model(part).model_validate(parameters))
    refuse_beyond_float32(parameters)
    if family is datasets:
        partition, sites = fields.pop(PARTITION), fields.pop(SITES) if _has_sites_key(part) else ()
        spec = DataSpec(part, fields, partition, sites)
        return spec if sites and not part.is_built_in else _check_by_building(spec)  # it may open a site's files
    return _check_by_building(PartSpec(part, fields))


def _split_spec(family: PartRegistry, value: object) -> tuple[str, dict[str, Any]]:
    """Return the kind and the parameters that a raw spec holds."""
    if not isinstance(value, Mapping):
        raise custom_error(
            "expected", f"expected the {family.name}'s name, or a mapping with a kind and its parameters"
        )
    shorthand = shorthand_kind(family, value)
    if shorthand is not None:
        return shorthand, dict(value)
    if "kind" not in value:
        raise _error_at_key(
            "kind", value, "required", f"required: which {family.name} it is; valid: {', '.join(_part_names(family))}"
        )
    if not isinstance(value["kind"], str):
        raise _error_at_key("kind", value["kind"], "expected", f"expected the {family.name}'s name")
    return value["kind"], {key: item for key, item in value.items() if key != "kind"}


def shorthand_kind(family: PartRegistry, value: Mapping[str, Any]) -> str | None:
    """Return the kind of a spec written in shorthand, or None for any other mapping.

    A mapping is shorthand for a part if the only key names both the part and a parameter of that part: `{layers: ...}`.
    """
    names = [key for key in value if key in family and any(param.name == key for param in family[key].parameters)]
    return names[0] if len(value) == 1 and names else None


def _error_at_key(key: str, value: object, kind: str, message: str) -> ValidationError:
    """Return the error for one key of a mapping."""
    details = InitErrorDetails(type=custom_error(kind, message), loc=(key,), input=value)
    return ValidationError.from_exception_data("spec", [details])


def custom_error(kind: str, message: str) -> PydanticCustomError:
    """Return a pydantic error with a preformatted message.

    Args:
        kind: `expected` to append the actual value to the message; any other word if the message is complete.
        message: used verbatim; braces are not placeholders.
    """
    return PydanticCustomError(kind, "{message}", {"message": message})


def _part_names(family: PartRegistry) -> list[str]:
    return [part.name for part in family]


def _check_by_building(spec: PartSpec) -> PartSpec:
    """Validate a spec by calling the factory, and return the spec."""
    try:
        spec.build()
    except (ValueError, PsgdsimError) as error:
        path, message = locate_error(str(error), (), spec)
        details = InitErrorDetails(type=custom_error("rejected", message), loc=path, input=spec.parameters)
        raise ValidationError.from_exception_data("spec", [details]) from None
    return spec


def locate_error(message: str, path: KeyPath, spec: PartSpec, others: Iterable[str] = ()) -> tuple[KeyPath, str]:
    """Split a part's error message into a key path and the remaining text.

    A part that rejects a parameter may begin the message with that name: `redundancy: expected at most 4; got 9`.

    Args:
        message: the part's error message.
        path: the path of the part's spec.
        spec: the part's spec.
        others: top-level keys that the message may also begin with.
    """
    name, colon, rest = message.partition(": ")
    if colon and name in spec.parameters:
        return (*path, name), rest
    return ((name,), rest) if colon and name in others else (path, message)


@dataclass(frozen=True)
class SpecOf:
    """Marks a pydantic field that holds the spec of a part: `Annotated[PartSpec, SpecOf(codecs)]`."""

    family: PartRegistry

    def __get_pydantic_core_schema__(self, _source: Any, _handler: GetCoreSchemaHandler) -> CoreSchema:
        """Tell pydantic how to read and write the spec."""
        return core_schema.no_info_plain_validator_function(
            partial(read_spec, self.family),
            serialization=core_schema.plain_serializer_function_ser_schema(operator.methodcaller("document")),
        )

    def __get_pydantic_json_schema__(self, _schema: CoreSchema, _handler: GetJsonSchemaHandler) -> dict[str, Any]:
        """Return a marker that is later replaced by a reference to the family's definitions."""
        return {FAMILY_KEY: self.family.name}


@dataclass(frozen=True)
class WordOrSpecOf(SpecOf):
    """Marks a field that holds a literal word or the spec of a part: `Literal["cyclic", ...] | CodePart`."""

    words: tuple[str, ...]

    def __get_pydantic_core_schema__(self, _source: Any, _handler: GetCoreSchemaHandler) -> CoreSchema:
        """Tell pydantic how to read and write the word or the spec."""
        write = core_schema.plain_serializer_function_ser_schema(
            lambda value: value if isinstance(value, str) else value.document()
        )
        return core_schema.no_info_plain_validator_function(self._read, serialization=write)

    def __get_pydantic_json_schema__(self, _schema: CoreSchema, _handler: GetJsonSchemaHandler) -> dict[str, Any]:
        """Return the words, and the marker of the family."""
        return {"anyOf": [{"enum": list(self.words), "type": "string"}, {FAMILY_KEY: self.family.name}]}

    def _read(self, value: Any) -> str | PartSpec:
        if isinstance(value, Mapping) and list(value) == ["kind"]:
            value = value["kind"]
        if not isinstance(value, str):
            return read_spec(self.family, self.family.names.parse_shorthand(value) or value)
        if value in self.words:
            return value
        if value in self.family:
            return read_spec(self.family, {"kind": value})
        valid = [*self.words, *(part.name for part in self.family if not part.is_built_in)]
        plugin_hint = f"your own needs `register_{self.family.name}`, and its module in `plugins`"
        meant = correct_typo(value, valid)
        hint = plugin_hint if meant is None else f"did you mean {meant!r}?"
        raise custom_error("rejected", f"expected one of {', '.join(valid)}, or a matrix; got {value!r}; {hint}")


_PARAMETER_MODELS: Final = WeakKeyDictionary[RegisteredPart, type[BaseModel]]()
"""The cache of `parameters_model`, which must not keep a user's model or data alive."""


def parameters_model(part: RegisteredPart) -> type[BaseModel]:
    """Return the pydantic model of a part's parameters, made from the factory's signature.

    Raises:
        PsgdsimError: the signature cannot be read as a spec; the message names the parameter.
    """
    if part not in _PARAMETER_MODELS:
        _PARAMETER_MODELS[part] = _parameters_model(part)
    return _PARAMETER_MODELS[part]


def _parameters_model(part: RegisteredPart) -> type[BaseModel]:
    fields: dict[str, Any] = {}
    for parameter in part.parameters:
        _refuse_unreadable(part, parameter)
        default = ... if parameter.default is REQUIRED else parameter.default
        description = parameter.help or None
        annotation = parameter.annotation if "seed" in parameter.name else with_integer_limit(parameter.annotation)
        fields[parameter.name] = (field_type(annotation), Field(default, description=description))
    if part.family == datasets.name:
        default_partition = Field(
            read_spec(partitions, {"kind": "iid"}), description="how the samples are divided among the workers."
        )
        fields[PARTITION] = (Annotated[PartSpec, SpecOf(partitions)], default_partition)
    if _has_sites_key(part):
        description = "the name of each worker's site, which keeps its own data; it replaces ${site} in the paths."
        names = Annotated[tuple[Label, ...], Strict(strict=False), AfterValidator(_read_site_names)]
        fields[SITES] = (names, Field((), description=description))
    return create_model(part.name, __base__=Settings, **fields)


def _has_sites_key(part: RegisteredPart) -> bool:
    return part.family == datasets.name and all(parameter.name != SITES for parameter in part.parameters)


def _refuse_unreadable(part: RegisteredPart, parameter: PartParameter) -> None:
    where = f"{part.family} {part.name!r} ({part.module}): parameter {parameter.name!r}"
    if parameter.annotation is REQUIRED:
        if part.supplied:
            raise PsgdsimError(
                f"{where}: rename it to one of {', '.join(part.supplied)}, or give it a type to make it a key"
            )
        raise PsgdsimError(f"{where} has no annotation; its type is what a scenario may write there")
    if parameter.name in {"kind", PARTITION} or parameter.name.startswith("_"):
        raise PsgdsimError(f"{where}: the name is reserved; choose another")
    if type(parameter.default) in FAMILY_BY_PRODUCT:
        raise PsgdsimError(f"{where}: a default cannot be a finished part; use None")


def field_type(annotation: Any) -> Any:
    """Return the pydantic type for a factory's annotation: products become specs, tuples may be lists."""
    if isinstance(annotation, type) and annotation in FAMILY_BY_PRODUCT:
        return Annotated[PartSpec, SpecOf(FAMILY_BY_PRODUCT[annotation])]
    origin = get_origin(annotation)
    if origin is Annotated:
        inner, *metadata = get_args(annotation)
        return Annotated[(field_type(inner), *metadata)]
    if origin is Union and (marker := _word_or_spec(*get_args(annotation))):
        return Annotated[get_args(annotation)[0] | PartSpec, marker]
    if origin in _CONTAINERS:
        arguments = tuple(arg if arg is Ellipsis else field_type(arg) for arg in get_args(annotation))
        return _CONTAINERS[origin](arguments)
    return annotation


def _word_or_spec(words: Any, product: Any, *others: Any) -> WordOrSpecOf | None:
    """Return the marker for a union of words and a `MatrixPart`; None for other unions."""
    family = FAMILY_BY_PRODUCT.get(product) if isinstance(product, type) else None
    if others or get_origin(words) is not Literal or family is None or not family.supplied:
        return None
    return WordOrSpecOf(family, get_args(words))


_CONTAINERS: dict[Any, Callable[[tuple[Any, ...]], Any]] = {
    Union: lambda members: reduce(operator.or_, members),
    types.UnionType: lambda members: reduce(operator.or_, members),
    tuple: lambda items: Annotated[types.GenericAlias(tuple, items), Strict(strict=False)],
    list: lambda items: types.GenericAlias(list, items),
    dict: lambda items: types.GenericAlias(dict, items),
    Sequence: lambda items: types.GenericAlias(list, items),
}
"""For each generic origin, a function that builds the pydantic type from the type arguments."""
