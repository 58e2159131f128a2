"""Walk and rewrite the specs that a spec holds."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from psgdsim.scenario.spec import PartSpec


def nested_specs(spec: PartSpec) -> Iterator[tuple[str, PartSpec]]:
    """Yield the specs directly inside a spec, each with its relative path."""
    for name, value in spec.parameters.items():
        if isinstance(value, PartSpec):
            yield name, value
        elif isinstance(value, list | tuple | Mapping):
            items = value.items() if isinstance(value, Mapping) else enumerate(value)
            yield from ((f"{name}.{key}", item) for key, item in items if isinstance(item, PartSpec))


def map_nested(spec: PartSpec, change: Callable[[str, PartSpec], PartSpec]) -> PartSpec:
    """Return a spec with `change(relative path, inner)` in place of each spec directly inside it."""

    def changed(path: str, value: Any) -> Any:
        if isinstance(value, PartSpec):
            return change(path, value)
        if isinstance(value, Mapping):
            return {key: changed(f"{path}.{key}", item) for key, item in value.items()}
        return type(value)(changed(f"{path}.{i}", item) for i, item in enumerate(value))

    names = dict.fromkeys(path.partition(".")[0] for path, _ in nested_specs(spec))
    return with_parameters(spec, **{name: changed(name, spec.parameters[name]) for name in names})


def with_parameters(spec: PartSpec, /, **parameters: Any) -> PartSpec:
    """Return a spec with other values of some parameters."""
    return replace(spec, parameters={**spec.parameters, **parameters}) if parameters else spec


def holds_for_all_arrays(codec: PartSpec, holds: Callable[[PartSpec], bool]) -> bool:
    """Whether each array of an update passes through a codec for which a condition holds."""
    if holds(codec):
        return True
    of_inner = [holds_for_all_arrays(inner, holds) for _, inner in nested_specs(codec)]
    divides_arrays = any(isinstance(value, Mapping) for value in codec.parameters.values())  # as `layers` does
    return any(of_inner) and (all(of_inner) or not divides_arrays)
